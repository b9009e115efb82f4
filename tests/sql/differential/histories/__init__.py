"""Differential test of a running job against PostgreSQL, through histories of writes, updates and failures."""
