{% for key in settings %}
{% if key not in ["connect_timeout", "timeout", "tunnel_timeout", "check", "keepalive"] %}
${{ fail("settings." ~ key ~ " is unknown; accepted: connect_timeout, timeout, tunnel_timeout, check, keepalive") }}
{% elif key == "keepalive" and settings[key] not in ["on", "off"] %}
${{ fail("settings.keepalive must be on or off") }}
{% endif %}
{% endfor %}
{% for proxy in trusted_proxies if proxy | lower | trim("0123456789abcdef.:/") %}
${{ fail("trusted_proxies has " ~ proxy ~ "; accepted: IP addresses, and networks such as 10.0.0.0/24") }}
{% endfor %}
{% set cpu_limit = [2, 2 * cpus] | max %}
id: ${{ name }}
instances: per-agent
{% if hosts %}
constraints: [[hostname, LIKE, ${{ hosts }}]]
{% endif %}
{% if not home %}
image: ${{ image }}
artifacts: [{uri: ${{ proffer }}, path: proffer, executable: true}]
{% endif %}
cpus: ${{ cpus }}
limits: {cpus: ${{ cpu_limit }}}
mem: ${{ mem }}
ports:
  - {name: http, port: ${{ http_port }}}
  - {name: health, port: ${{ health_port }}}
{% if certificate %}
  - {name: https, port: ${{ https_port }}}
{% endif %}
{% if metrics %}
  - {name: metrics}
{% endif %}
{% for port in range(first_service_port, first_service_port + service_ports) %}
  - {name: service-${{ port }}, port: ${{ port }}}
{% endfor %}

env:
  HAPROXY: ${{ home ~ "/sbin/haproxy" if home else "haproxy" }}
  PROFFER: ${{ proffer if home else "./proffer" }}
  BIND_ADDRESS: "{{bind_address}}"
  PROFFER_MASTER: ${{ masters | join(",") }}
  PROFFER_CREDENTIAL: "{{secret.${{ credential }}}}"
on_secret_change: restart
files:
  - {path: ingress.sh, source: ingress.sh}
  - path: base.cfg
    content: |
      global
          nbthread ${{ cpu_limit | int }}
          maxconn ${{ max_connections }}
          ssl-default-bind-options ssl-min-ver TLSv1.2
          # Each reload leaves a process behind, until its last connection closes.
          hard-stop-after 1h
      defaults
          mode http
          timeout client 10s
{% if metrics %}
      frontend metrics
          bind *:{{port.metrics}}
          http-request use-service prometheus-exporter if { path /metrics }
{% endif %}
      # `drain` appends to this section.
      frontend health
          bind *:{{port.health}}
          monitor-uri /ready
  - path: render-arguments
    content: |
      --framework=${{ scheduler }}
      --set=http=*:{{port.http}}
{% if certificate %}
      --set=https=*:{{port.https}} ssl crt certificate.pem
{% endif %}
{% if service_ports %}
      --set=listen_ports=${{ first_service_port }}-${{ first_service_port + service_ports - 1 }}
{% else %}
      --set=listen_ports={{port.http}}-{{port.http}}
{% endif %}
      --set=unlabelled=off
{% if trusted_proxies %}
      --set=trusted_proxies=${{ trusted_proxies | join(",") }}
{% endif %}
{% for key, value in settings | items %}
      --set=${{ key }}=${{ value }}
{% endfor %}
{% if certificate %}
  - {path: certificate.pem, secret: ${{ certificate }}}
{% endif %}
command: exec bash "$MESOS_SANDBOX/ingress.sh" start
readiness:
  command: exec bash "$MESOS_SANDBOX/ingress.sh" ready
  warnings: true
  interval_seconds: 2

before_stop: bash "$MESOS_SANDBOX/ingress.sh" drain ${{ drain_seconds }}
# HAProxy then closes its listeners and finishes the open requests.
stop_signal: USR1
# `before_stop` gets only four fifths of this time.
kill_grace_seconds: ${{ [drain_seconds + 30, drain_seconds * 5 // 4 + 5] | max }}
