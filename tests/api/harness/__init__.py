"""Shared code of the API tests: local clusters, a REST client and waiting."""
