# The secret files that the options name, each with the credential as which systemd passes it to the node.
{ lib, cfg }:
let
  required = credential: option: {
    inherit credential option;
    path = lib.getAttrFromPath (lib.splitString "." option) cfg;
    isRequired = true;
  };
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
  };
in
lib.filter (secret: secret.path != null) (
  [
    (required "cluster-secret" "clusterSecretFile")
    (required "hiqlite-secret-api" "hiqlite.secretApiFile")
    (required "hiqlite-secret-raft" "hiqlite.secretRaftFile")
    (required "http-token" "httpTokenFile")
    (required "iroh-secret-key" "secretKeyFile")
    (required "join-ticket" "joinTicketFile")
  ]
  ++ lib.mapAttrsToList password cfg.users
)
