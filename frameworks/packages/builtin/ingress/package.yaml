name: ingress
description: HAProxy on every agent, which routes host names and fixed ports to services
options:
  masters: {type: list, description: addresses of the masters as the agents reach them}
  credential: {type: string, description: "secret, as ROLE/NAME, with a token that may list the services to serve"}
  certificate: {type: string, default: "", description: "secret with a PEM certificate chain and its key, which enables HTTPS"}
  trusted_proxies: {type: list, default: [], description: addresses or networks of load balancers whose forwarding headers are kept}
  http_port: {type: integer, default: 31980, min: 1, max: 65535, description: port for HTTP requests by host name}
  https_port: {type: integer, default: 31981, min: 1, max: 65535, description: port for HTTPS requests by host name}
  health_port: {type: integer, default: 31982, min: 1, max: 65535, description: "port of GET /ready, for a load balancer"}
  first_service_port: {type: integer, default: 31990, min: 1, max: 65535, description: first port that services may claim}
  service_ports: {type: integer, default: 10, min: 0, max: 29, description: number of ports that services may claim}
  drain_seconds: {type: integer, default: 5, min: 0, max: 3600, description: how long an instance fails /ready and still serves before it stops}
  max_connections: {type: integer, default: 2000, min: 1, description: concurrent connections of each instance}
  metrics: {type: boolean, default: false, description: serve HAProxy's metrics for Prometheus}
  hosts: {type: string, default: "", description: regular expression for the host names of the agents; by default all}
  scheduler: {type: string, default: services, description: framework name of the services scheduler}
  proffer: {type: path, default: /usr/bin/proffer, description: the proffer program on the agents}
  image: {type: string, default: "haproxy:3.2", description: "image with haproxy, bash and glibc"}
  home: {type: path, default: "", description: "directory with sbin/haproxy on the agents, instead of an image; /usr for Debian's"}
  cpus: {type: number, default: 0.2, min: 0.1, description: "CPUs reserved on each agent; an instance may use twice as many, and at least 2"}
  mem: {type: size, default: 256MiB, min: 64MiB, description: memory of each instance}
  settings: {type: map, default: {}, description: "parameters of the HAProxy template, such as timeout"}
connect: |
  HTTP by host name:  ${{ address(name, "http") }}
  {% if certificate %}
  HTTPS by host name: ${{ address(name, "https") }}
  {% endif %}
  GET /ready:         ${{ address(name, "health") }}
  A service gets a host name with the label proxy.PORT.host.
  {% if service_ports %}
  It gets a port from ${{ first_service_port }} to ${{ first_service_port + service_ports - 1 }} with the label proxy.PORT.listen.
  {% endif %}
