# Debian's PostgreSQL and Redis for a scenario, which sources this file after harness.sh. Both listen on 127.0.0.1, and have the
# password "secret". Their certificate is for that address, and comes from the CA $work/databases/ca.crt.
# shellcheck shell=bash disable=SC2154

issue_database_certificate() {
  local directory=$work/databases key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
  [ ! -d "$directory" ] || return 0
  mkdir "$directory"
  {
    openssl req -x509 "${key[@]}" -subj /CN=CA -keyout "$directory/ca.key" -out "$directory/ca.crt" &&
      openssl req -x509 "${key[@]}" -subj /CN=database -CA "$directory/ca.crt" -CAkey "$directory/ca.key" -keyout "$directory/key" \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -out "$directory/certificate"
  } 2>"$work/openssl.log" || exit 1
}

# start_postgres PORT: the user is "postgres", and signs in with SCRAM. The port has TLS for clients that ask for it.
start_postgres() {
  local programs=(/usr/lib/postgresql/*/bin) directory=$work/postgres as_user=()
  issue_database_certificate
  mkdir -p "$directory"
  echo secret >"$directory/password"
  cp "$work"/databases/{key,certificate} "$directory"
  # Postgres refuses to run as root.
  if [ "$EUID" = 0 ]; then
    as_user=(setpriv --reuid nobody --regid nogroup --clear-groups env -C /)
    chmod o+x "$work"
    chown -R nobody "$directory"
  fi
  step "Postgres gets a password" Success "${as_user[@]}" "${programs[-1]}/initdb" --no-sync -D "$directory/data" -U postgres \
    -E UTF8 --no-locale --auth scram-sha-256 --pwfile "$directory/password" || exit 1
  spawn postgres "${as_user[@]}" "${programs[-1]}/postgres" -D "$directory/data" -k "$directory" -h 127.0.0.1 -p "$1" \
    -c ssl=on -c "ssl_key_file=$directory/key" -c "ssl_cert_file=$directory/certificate"
}

# start_redis PORT TLS_PORT
start_redis() {
  issue_database_certificate
  spawn redis redis-server --bind 127.0.0.1 --port "$1" --tls-port "$2" --requirepass secret --save '' --dir "$work" \
    --tls-cert-file "$work/databases/certificate" --tls-key-file "$work/databases/key" --tls-auth-clients no
}
