# How secrets reach the node, and how a switch reloads or restarts it.
#
# NixOS would stop the node before the new one has seen its secrets, and system.preSwitchChecks runs before sops-nix or
# agenix install them. So NixOS leaves aspen.service alone, and every switch runs aspen-switch.service after the
# activation. That compares the configuration and the secrets with those that the node has recorded, has the new build
# check them in the node's sandbox, and only then restarts the node.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.aspen;
  service = config.systemd.services.aspen;
  overrides = config.systemd.units."aspen.service";
  secrets = import ./secrets.nix { inherit lib cfg; };
  packaged = import ./packaged-units.nix { inherit config lib pkgs; };
  inherit (import ./specifiers.nix { inherit lib; }) loadCredential unescape;

  digest = lines: builtins.hashString "sha256" (lib.concatLines ([ "${cfg.package}" ] ++ lines));
  lines = lib.filter (line: !lib.hasPrefix "WantedBy=" line) (lib.splitString "\n" overrides.text);
  # Before RefreshOnReload=, systemd copies credentials only at a start.
  refreshesSecrets = lib.versionAtLeast config.systemd.package.version "260";
  isInMemory = (service.environment.ASPEN_STORAGE or cfg.settings.storage or null) == "memory";
  backupCredentials = lib.toList (
    config.systemd.services.aspen-backup-follow.serviceConfig.LoadCredential or [ ]
  );

  script = lib.getExe (
    pkgs.writeShellApplication {
      name = "aspen-switch";
      runtimeInputs = [
        cfg.package
        config.systemd.package
        pkgs.coreutils
        pkgs.diffutils
        pkgs.gnugrep
      ];
      runtimeEnv = {
        START_DIGEST = digest (lib.filter (line: !lib.hasPrefix "X-Reload-Triggers=" line) lines);
        RELOAD_DIGEST = digest lines;
        START_CREDENTIALS = if refreshesSecrets then "^(iroh-secret-key|hiqlite-secret-.*)$" else ".";
        MAY_RESTART = lib.boolToString (service.restartIfChanged && !service.reloadIfChanged);
        # --check-config refuses a member in memory, which cannot start twice, and does not see the flags of ExecStart=.
        CHECKS_RELOAD = lib.boolToString (!isInMemory && !(service.serviceConfig ? ExecStart));
        # aspen-ready.service waits in place of the switch.
        READY_WITHIN = if cfg.ready.enable then "" else toString cfg.ready.timeout;
        PUBLISHES_CA = lib.boolToString cfg.tls.auto;
        BACKUP_CREDENTIALS = "${pkgs.writeText "aspen-backup-credentials" (
          unescape (lib.concatLines backupCredentials)
        )}";
        SECRETS = "${pkgs.writeText "aspen-secret-options" (
          lib.concatMapStrings (secret: ''
            ${secret.credential} ${lib.boolToString secret.isRequired} services.aspen.${secret.option} is ${secret.path}
          '') secrets
        )}";
      };
      text = builtins.readFile ./switch.sh;
    }
  );

  # Without the blank fallback, systemd would fail on a missing file and not say which. The node refuses a blank secret,
  # so a missing token leaves no port open.
  credentials = lib.concatMapStrings (secret: ''
    LoadCredential=${loadCredential secret.credential secret.path}
    SetCredential=${secret.credential}:\n
  '') secrets;

  # These lines are not in the overrides, because the script has the digest of those.
  dropIn = pkgs.writeText "aspen-switch.conf" ''
    [Service]
    X-RestartIfChanged=false
    RuntimeDirectory=aspen
    ExecStartPre=${script} start
    ExecStartPre=-+${script} update-clients
    ExecReload=
    ExecReload=${script} reload
    ExecStartPost=-+${config.systemd.package}/bin/systemctl reset-failed aspen-switch.service
    ${afterReload}
    ${credentials}
  '';
  # A reload that sees the secrets of the start cannot tell whether a restart is pending. It fails if a secret has changed.
  afterReload =
    if refreshesSecrets then
      ''
        ExecReload=+${script} update-clients
        ExecReload=-+${script} forget-refusal
      ''
    else
      "ExecReload=+${pkgs.runtimeShell} ${../units/aspen-check-credentials.sh} %n";

  # The check gets the node's user, sandbox, environment and credentials, with whatever the configuration adds to them.
  units =
    pkgs.runCommand "aspen-switch-units" { }
      # bash
      ''
        install -D --mode=444 ${dropIn} $out/lib/systemd/system/aspen.service.d/10-switch.conf
        {
          printf '[Service]\nUser=aspen\n'
          for file in ${packaged}/aspen.service ${dropIn} ${pkgs.writeText "aspen-overrides.conf" overrides.text}; do
            sed --quiet '/^\[Service]/,/^\[/p' $file
          done | grep --invert-match --extended-regexp \
            '^([[#]|X-|Type=|Exec(Condition|Start|Reload|Stop)|Restart|RefreshOnReload|Runtime|Timeout|Watchdog)'
        } >$out/lib/systemd/system/aspen-switch.service
      '';
in
{
  config = lib.mkIf cfg.enable {
    systemd.packages = [ units ];

    # A switch starts each active target again, and waits for it. multi-user.target is not active until a boot has ended.
    systemd.targets.aspen-switch = {
      description = "Configuration of Aspen";
      wantedBy = [ "multi-user.target" ];
    };

    systemd.services.aspen-switch = {
      description = "Check and apply the configuration of Aspen";
      wantedBy = [ "aspen-switch.target" ];
      after = service.after ++ [ "aspen.service" ];
      startLimitIntervalSec = 0;
      # The node's own PATH comes with its environment.
      enableDefaultPath = false;
      serviceConfig = {
        Type = "oneshot";
        ExecCondition = "+${script} is-started";
        ExecStart = [
          "${script} check"
          "+${script} apply"
        ];
      };
    };
  };
}
