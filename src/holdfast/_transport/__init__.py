"""The connections to servers that the engines and the store share."""
