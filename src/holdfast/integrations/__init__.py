"""Integrations with frameworks such as Django and Celery. A framework is imported only when
you import its integration.
"""
