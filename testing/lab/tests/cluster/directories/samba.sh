#!/bin/sh
# Runs the domain controller of school.example in the foreground, with its files in /tmp/samba.
# usage: samba.sh     The first run creates the domain, and later ones continue with it.
set -eu
dir=/tmp/samba
tool() { samba-tool "$@" --configfile=$dir/etc/smb.conf >/dev/null; }

if [ ! -e $dir ]; then
	mkdir -p $dir/etc $dir/run
	: >$dir/etc/smb.conf
	# The attributes of SYSVOL go into a file, because /tmp may not keep them.
	tool domain provision --targetdir=$dir --realm=SCHOOL.EXAMPLE --domain=SCHOOL --host-name=dc --dns-backend=NONE \
		--adminpass=Admin-secret-1 --option='server services=ldap' --option="pid directory=$dir/run" \
		--option="ncalrpc dir=$dir/run" --option="log file=$dir/log" --option='vfs objects=dfs_samba4 acl_xattr xattr_tdb' \
		--option="xattr_tdb:file=$dir/xattr.tdb"
	/usr/bin/python3 - <<'END'
from samba.auth import system_session
from samba.param import LoadParm
from samba.samdb import SamDB

settings = LoadParm()
settings.load("/tmp/samba/etc/smb.conf")
domain = SamDB(session_info=system_session(), lp=settings)
for user in ["reader", "ana", "bia", "caio", "dora", "olga"]:
    domain.newuser(user, f"Secret-of-{user.upper()[::-1]}-1")
domain.newuser("eva", "Secret-of-AVE-1", surname="Lima (3b)", givenname="Eva", useusernameascn=None)
for group, members in [("Teachers", ["ana"]), ("Staff", ["Teachers", "olga"]), ("3b", ["bia", "caio", "eva"])]:
    domain.newgroup(group)
    domain.add_remove_group_members(group, members, add_members_operation=True)
END
fi
# Samba ends with its input if that is a pipe.
exec samba --interactive --no-process-group --model=single --configfile=$dir/etc/smb.conf </dev/null
