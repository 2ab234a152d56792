"""Handles text that people read and write: encodings, files of settings, and values such as times and endpoints."""
