# Creates the certificates and password for a VNC console over TLS, and an empty CD image.
# shellcheck shell=sh
set -e
mkdir /run/vnc
cd /run/vnc
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
$new -subj /CN=vnc-ca -keyout ca-key.pem -out ca-cert.pem
$new -subj /CN=node01 -keyout server-key.pem -out server-cert.pem -CA ca-cert.pem -CAkey ca-key.pem \
	-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:node01
chmod 644 server-key.pem
(umask 077 && echo sesame >password)
truncate -s 1M empty.iso
