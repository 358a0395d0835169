#!/bin/sh
# Runs OpenLDAP for dc=example in the foreground, with StartTLS and the certificate /tmp/server.crt.
set -eu
dir=/tmp/slapd
mkdir $dir
cat >$dir/slapd.conf <<END
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile /tmp/server.crt
TLSCertificateKeyFile /tmp/server.key
# Like Microsoft's servers, and unlike Samba, it then takes a name without a password for an anonymous bind.
allow bind_anon_dn
database mdb
suffix dc=example
directory $dir
rootdn cn=reader,dc=example
rootpw reader-secret
END
{
	printf 'dn: dc=example\nobjectClass: domain\n\n'
	for user in ana bia; do
		printf 'dn: uid=%s,dc=example\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nuserPassword: %s-secret\n\n' $user $user
	done
	printf 'dn: cn=posix,dc=example\nobjectClass: posixGroup\ngidNumber: 7\nmemberUid: bia\n\n'
	printf 'dn: cn=inner,dc=example\nobjectClass: groupOfNames\nmember: uid=ana,dc=example\nmember: cn=outer,dc=example\n\n'
	printf 'dn: cn=outer,dc=example\nobjectClass: groupOfNames\nmember: cn=inner,dc=example\nmember: cn=posix,dc=example\n'
} | slapadd -f $dir/slapd.conf
exec slapd -d 0 -f $dir/slapd.conf -h ldap:///
