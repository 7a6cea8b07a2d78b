# Alert rules for Prometheus; see docs/guides/monitoring.md. One job per cluster, whose name begins with "navstar".
# Every node sees the whole cluster, so each rule aggregates over the nodes: one cause gives one alert.
# Where nodes can disagree the median counts, since a node that is cut off sees everything as down.
# NavstarClusterCritical, NavstarNodesUnhealthy and NavstarUnhealthy read the verdicts of `navstar check`.
# The other rules name a cause sooner, page for it, or see what no single node can.
groups:
  - name: navstar
    rules:
      - alert: NavstarClusterCritical
        expr: floor(quantile by (job) (0.5, navstar_cluster_state{state="critical"})) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "navstar check --cluster is critical on most nodes: a service is down, or they have not joined"
          runbook: docs/reference/runbook.md#navstarclustercritical

      - alert: NavstarServicesDegraded
        expr: floor(quantile by (job) (0.5, navstar_cluster_services{health="degraded"})) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Services with failing backends: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarservicesdegraded

      - alert: NavstarConnectionsFailing
        expr: |
          sum by (job) (rate(navstar_l4lb_backend_failures_total[3m]))
            / sum by (job) (rate(navstar_l4lb_backend_connections_total[3m])) > 0.05
          and sum by (job) (rate(navstar_l4lb_backend_failures_total[3m])) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of connections through VIPs fail"
          runbook: docs/reference/runbook.md#navstarconnectionsfailing

      - alert: NavstarNodesUnreachable
        expr: |
          floor(quantile by (job) (0.5,
            sum by (job, instance) (navstar_gossip_members{state=~"suspect|dead"})
          )) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Nodes that their peers cannot reach: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarnodesunreachable

      - alert: NavstarNodesUnmanaged
        expr: floor(quantile by (job) (0.5, navstar_gossip_members{state="unmanaged"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Hosts that run without a responding daemon: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarnodesunmanaged

      - alert: NavstarManyNodesUnreachable
        expr: |
          quantile by (job) (0.5, sum by (job, instance) (navstar_gossip_members{state=~"suspect|dead"})) >= 2
          and quantile by (job) (0.5,
            sum by (job, instance) (navstar_gossip_members{state=~"suspect|dead"})
            / sum by (job, instance) (navstar_gossip_members{state!="left"})
          ) > 0.2
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Over a fifth of the cluster is unreachable: {{ $value }} nodes"
          runbook: docs/reference/runbook.md#navstarmanynodesunreachable

      - alert: NavstarConntrackNearlyFull
        expr: count by (job) (navstar_daemon_conntrack_entries / (navstar_daemon_conntrack_entries_limit > 0) > 0.8)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Nodes whose conntrack table is over 80 % full: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarconntracknearlyfull

      - alert: NavstarScrapesFailing
        expr: count by (job) (up{job=~"navstar.*"} == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Daemons that Prometheus cannot scrape: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarscrapesfailing

      - alert: NavstarMetricsMissing
        expr: absent(up{job=~"navstar.*"} == 1)
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus scrapes no daemon, so most alerts cannot fire"
          runbook: docs/reference/runbook.md#navstarmetricsmissing

      - alert: NavstarDaemonsRestarting
        expr: count by (job) (changes(process_start_time_seconds{job=~"navstar.*"}[30m]) > 3)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Daemons that keep restarting: {{ $value }}"
          runbook: docs/reference/runbook.md#navstardaemonsrestarting

      - alert: NavstarProgrammingFails
        expr: |
          count by (job) (group by (job, instance) (
            rate(navstar_l4lb_failures_total[5m]) > 0
            or rate(navstar_overlay_failures_total[5m]) > 0
            or rate(navstar_overlay_policy_failures_total[5m]) > 0
          ))
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Nodes that cannot program their kernel: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarprogrammingfails

      - alert: NavstarKernelEdited
        expr: |
          count by (job) (group by (job, instance) (
            increase(navstar_l4lb_drifts_total[15m]) > 3
            or increase(navstar_overlay_drifts_total[15m]) > 3
            or increase(navstar_overlay_policy_drifts_total[15m]) > 3
          ))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Nodes where another program keeps changing kernel entries of navstar: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarkerneledited

      - alert: NavstarDnsNotListening
        expr: |
          count by (job) (
            navstar_dns_addresses{state="failed"} > 0
          )
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Nodes that cannot listen on a DNS address: {{ $value }}"
          runbook: docs/reference/runbook.md#navstardnsnotlistening

      - alert: NavstarDnsFailing
        expr: |
          sum by (job) (rate(navstar_dns_responses_total{rcode="SERVFAIL"}[3m]))
            / sum by (job) (rate(navstar_dns_responses_total[3m])) > 0.05
          and sum by (job) (rate(navstar_dns_responses_total{rcode="SERVFAIL"}[3m])) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of DNS queries fail"
          runbook: docs/reference/runbook.md#navstardnsfailing

      - alert: NavstarTunnelsBroken
        expr: |
          count by (job) (group by (job, instance) (
            navstar_overlay_unreachable_peers > 0
          ))
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Nodes with a tunnel that carries no packets: {{ $value }}"
          runbook: docs/reference/runbook.md#navstartunnelsbroken

      - alert: NavstarContainersNotAttached
        expr: |
          count by (job) (group by (job, instance) (
            rate(navstar_cni_calls_total{verb="ADD", outcome!="done"}[5m]) > 0
          ))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Nodes where new containers get no network: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarcontainersnotattached

      - alert: NavstarNodesNotJoined
        expr: count by (job) (navstar_cluster_joined == 0)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Nodes that have seeds but have not joined the cluster: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarnodesnotjoined

      # The offset keeps a series of brief problems on different nodes, as in a rolling restart, from adding up.
      - alert: NavstarNodesUnhealthy
        expr: count by (job, part, code) (navstar_daemon_problems > 0 and navstar_daemon_problems offset 5m > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Nodes on which navstar check {{ $labels.part }} fails with {{ $labels.code }}: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarnodesunhealthy

      # Whatever keeps `status`, `check` or `status --cluster` failing on any node raises at least one alert.
      - alert: NavstarUnhealthy
        expr: |
          count by (job) (group by (job, instance) (
            navstar_cluster_state{state="ok"} == 0 or navstar_daemon_problems > 0
          ))
          unless on (job) ALERTS{alertstate="firing", alertname=~"Navstar.+", alertname!="NavstarUnhealthy"}
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Nodes on which navstar status or status --cluster fails, with no other alert: {{ $value }}"
          runbook: docs/reference/runbook.md#navstarunhealthy
