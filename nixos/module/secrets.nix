# The secret files that the options name, each with the credential as which systemd passes it to the node.
{ lib, cfg }:
let
  isHiqlite = cfg.settings.control_backend == "hiqlite";
  isHiqliteNode = isHiqlite && cfg.settings.hiqlite.mode != "remote";

  # Only a secret without which no node would start is required.
  requiredIf = isRequired: credential: option: {
    inherit credential option isRequired;
    path = lib.getAttrFromPath (lib.splitString "." option) cfg;
    isPassword = false;
  };
  required = requiredIf true;
  optional = requiredIf false;
  # An application's password must not stop a voter. The node skips that user.
  password = name: user: {
    credential = cfg.settings.users.${name}.password_file;
    option = lib.showOption [
      "users"
      name
      "passwordFile"
    ];
    path = user.passwordFile;
    isRequired = false;
    isPassword = true;
  };
in
lib.filter (secret: secret.path != null) (
  [
    (required "cluster-secret" "clusterSecretFile")
    (requiredIf isHiqlite "hiqlite-secret-api" "hiqlite.secretApiFile")
    (requiredIf isHiqliteNode "hiqlite-secret-raft" "hiqlite.secretRaftFile")
    (required "http-token" "httpTokenFile")
    (requiredIf (!isHiqlite) "iroh-secret-key" "secretKeyFile")
    # A member no longer needs its ticket, and a new node refuses a blank one.
    (optional "join-ticket" "joinTicketFile")
  ]
  ++ lib.mapAttrsToList password cfg.users
)
