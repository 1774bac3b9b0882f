# The programs of both packages are stripped and have packed relocations. Each node takes a write, and only one has Hiqlite.
{
  runCommandCC,
  aspen-node,
  aspen-node-hiqlite,
}:
runCommandCC "aspen-programs" { }
  # bash
  ''
    umask 077
    for package in ${aspen-node} ${aspen-node-hiqlite}; do
      for program in $package/bin/*; do
        readelf --section-headers --wide $program >sections
        grep --fixed-strings .relr.dyn sections
        if grep --fixed-strings .symtab sections; then false; fi
      done

      export HOME=$(mktemp --directory)
      $package/bin/aspen-node --data-dir $HOME/data --unix-socket $HOME/socket &
      $package/bin/aspen --addr unix://$HOME/socket --timeout 120 put greeting hello
      test "$($package/bin/aspen --addr unix://$HOME/socket get greeting)" = hello
      kill $!
      wait $!
    done

    mkdir credentials
    echo stand-in-of-a-secret | tee credentials/hiqlite-secret-{raft,api}
    chmod 600 credentials/*
    accepts_hiqlite() { CREDENTIALS_DIRECTORY=$PWD/credentials $1/bin/aspen-node --control-backend hiqlite --print-config; }
    accepts_hiqlite ${aspen-node-hiqlite} >/dev/null
    if accepts_hiqlite ${aspen-node}; then false; fi
    touch $out
  ''
