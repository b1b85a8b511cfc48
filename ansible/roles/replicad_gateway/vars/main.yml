---
# Internal variables. Do not set them.
_replicad_gateway_dir: /etc/replicad-gateway
_replicad_gateway_has_own_certificate: "{{ replicad_gateway_tls_certificate | length > 0 }}"
