"""Differential test of a running job against PostgreSQL or a model, through histories of writes, updates and failures."""
