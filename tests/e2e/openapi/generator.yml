# The settings of openapi-python-client, which does not know the content type of /iroh-metrics.
content_type_overrides:
  application/openmetrics-text: text/plain
