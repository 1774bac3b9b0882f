# Which members Prometheus scrapes by default, and why a set-up would miss a dead member.
# The other members are taken to have the settings of this machine.
{
  config,
  lib,
  options,
  ownCa,
}:
let
  inherit (config.networking) firewall;
  inherit (config.security) pki;
  inherit (config.services) aspen;
  inherit (aspen.settings) http_addr metrics_addr;
  inherit (aspen.monitoring.prometheus) targets tls tokenFile;
  address = import ./address.nix { inherit lib; };

  own = options.services.aspen.monitoring.prometheus;
  isUnset = option: option.highestPrio == (lib.mkOptionDefault null).priority;
  isPublic = listensAt: listensAt != null && !address.isLoopback listensAt;
  isIpv6 = lib.hasPrefix "[";

  hasPublicMetrics = isPublic metrics_addr;
  metricsPort = address.port metrics_addr;
  hasTls = aspen.tls.auto || aspen.tls.certFile != null;

  # The addresses of each listed member. A peer that is reached through a relay may have none.
  listed =
    map lib.singleton (lib.defaultTo aspen.initialCluster aspen.settings.initial_cluster or null)
    ++ lib.catAttrs "addresses" (lib.attrValues aspen.peers);
  hosts = lib.unique (map address.host (lib.concatMap (lib.take 1) listed));
  hasFurtherPeers = lib.length (aspen.settings.peers or [ ]) > lib.length (lib.attrNames aspen.peers);
  knowsAllHosts = listed != [ ] && lib.length hosts == lib.length listed && !hasFurtherPeers;
  isOneOfSeveral =
    lib.length listed > 1
    || hasFurtherPeers
    || aspen.joinTicketFile != null
    || aspen.settings.bootstrap == "manual"
    || isPublic aspen.settings.hiqlite.raft_addr;

  remoteTargets = lib.filter (target: !address.isLoopback target) targets;
  hasPortOf =
    listensAt: lib.any (target: listensAt != null && address.port target == address.port listensAt);
  scrapesClientPort = hasPortOf http_addr targets;

  # Another port that the firewall opens may be that of a proxy.
  servedPorts =
    lib.optional hasPublicMetrics metricsPort
    ++ map address.port (address.publicClientAddresses aspen.settings)
    ++ firewall.allowedTCPPorts;
  reachesOthers = lib.any (target: lib.elem (address.port target) servedPorts) remoteTargets;

  opensMetricsPort =
    rules:
    lib.elem metricsPort rules.allowedTCPPorts
    || lib.any (range: range.from <= metricsPort && metricsPort <= range.to) rules.allowedTCPPortRanges;
  # Rules in the firewall's own language are not read. A configuration that has those lists its targets.
  closesMetricsPort =
    firewall.enable
    && firewall.trustedInterfaces == [ "lo" ]
    && !lib.any opensMetricsPort ([ firewall ] ++ lib.attrValues firewall.interfaces);

  # A client port beyond loopback always asks for a credential.
  needsCredential =
    aspen.tls.auto || aspen.httpTokenFile != null || hasPortOf http_addr remoteTargets;
  hasCa = tls.caFile != null || pki.certificates != [ ] || pki.certificateFiles != [ ];
in
{
  defaultTargets =
    if hasPublicMetrics && knowsAllHosts then
      map (host: "${host}:${toString metricsPort}") hosts
    else
      # A node with TLS must be addressed by a name in its certificate, which is not known here.
      lib.optional (aspen.enable && (metrics_addr != null || !hasTls)) (
        address.fromSameMachine (lib.defaultTo http_addr metrics_addr)
      );

  problem =
    if targets == [ ] then
      "has no targets"
    else if isOneOfSeveral && lib.length (lib.unique targets) == 1 then
      "scrapes only ${toString targets}, so it would miss the death of another member"
    else if aspen.enable && remoteTargets != [ ] && !reachesOthers then
      "scrapes ${toString remoteTargets}, but the node serves no such port to other machines"
    else if
      aspen.enable && isUnset own.targets && lib.length remoteTargets > 1 && closesMetricsPort
    then
      "scrapes a port that the firewall closes. If the other members admit this machine in another way, list the targets"
    else if hasPortOf metrics_addr (lib.filter isIpv6 targets) && !isIpv6 metrics_addr then
      "scrapes IPv6 addresses, but settings.metrics_addr is one of IPv4. The wildcard [::] serves both"
    else if !tls.enable && (tls.caFile != null || tls.clientCertFile != null) then
      "has files for TLS, but TLS is off"
    else if hasPortOf metrics_addr targets && tls.enable then
      "has TLS on, but settings.metrics_addr serves plain HTTP"
    else if hasPortOf metrics_addr remoteTargets && tokenFile != null then
      "would send its token in clear text to settings.metrics_addr, which needs none"
    else if !aspen.enable && remoteTargets != [ ] && tokenFile != null && isUnset own.tls.enable then
      "would send its token in clear text. If the nodes have no TLS, set tls.enable = false"
    else if scrapesClientPort && (aspen.enable || hasTls) && tls.enable != hasTls then
      "and the client port differ in whether they use TLS"
    else if scrapesClientPort && aspen.tls.clientCaFile != null && tls.clientCertFile == null then
      "has no certificate for the client port"
    else if scrapesClientPort && needsCredential && tokenFile == null && tls.clientCertFile == null then
      "has no token for the client port"
    else if scrapesClientPort && aspen.tls.auto && !hasCa then
      "lacks the CA of the client port"
    else if tls.caFile == ownCa && !(aspen.enable && aspen.tls.auto) then
      "names ${ownCa}, which only a member with tls.auto has"
    else
      null;
}
