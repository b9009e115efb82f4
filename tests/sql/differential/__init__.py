"""Differential test of streaming SQL against DuckDB."""
