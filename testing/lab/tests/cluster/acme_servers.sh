#!/bin/sh
# Runs Knot with the zone example.test, and the ACME server Pebble, which asks only that name server.
#
# usage: acme_servers.sh ADDRESS LIFETIME_S KEY     KEY is both the TSIG key and that of the external account 'site'
set -eu
address=$1 lifetime=$2 key=$3
mkdir /tmp/acme && cd /tmp/acme
exec 2>errors

new_certificate() { openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 "$@"; }
new_certificate -subj /CN=ca -keyout ca.key -out ca.crt
new_certificate -subj /CN=pebble -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
	-addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$address"

cat >example.test.zone <<END
@ 60 SOA ns admin 1 60 60 60 60
@ 60 NS ns
ns 60 A $address
cluster01 60 A 10.0.0.20
node01 60 A 10.0.0.5
node02 60 A 10.0.0.6
_acme-challenge.node02 60 CNAME delegated
END
cat >knot.conf <<END
server:
  listen: $address@53
  rundir: /tmp/acme
database:
  storage: /tmp/acme
key:
  - id: cardume
    algorithm: hmac-sha256
    secret: $key
acl:
  - id: updates
    key: cardume
    action: update
zone:
  - domain: example.test
    storage: /tmp/acme
    acl: updates
END
cat >pebble.json <<END
{"pebble": {
  "listenAddress": "$address:14000", "managementListenAddress": "$address:15000",
  "certificate": "server.crt", "privateKey": "server.key", "httpPort": 80, "tlsPort": 443,
  "certificateValidityPeriod": $lifetime, "externalAccountMACKeys": {"site": "$key"}
}}
END
knotd --config knot.conf >&2 &
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=100 exec pebble -config pebble.json -dnsserver "$address:53" >&2
