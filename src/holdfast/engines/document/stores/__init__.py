"""The backends that come with holdfast. Each module has one subclass of `DocumentStore`."""
