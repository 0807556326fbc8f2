"""Connections to Redis servers, and their wire protocol."""
