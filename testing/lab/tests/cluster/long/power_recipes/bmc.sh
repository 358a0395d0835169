#!/bin/sh
# Starts a simulated BMC at 10.0.9.1 that switches node01's outlet. It asks the test to boot the node by /run/bmc/on.
set -eu
mkdir /run/bmc
cd /run/bmc
ip address add 10.0.9.1/32 dev lo

cat >chassis <<'END'
#!/bin/sh
outlet() { printf 'port=node01\naction=%s\n' "$1" | fence_lab >/dev/null; }
case $* in
'get power') if outlet status || [ -e /run/bmc/on ]; then echo power:1; else echo power:0; fi ;;
'set power 0') rm -f /run/bmc/on && outlet off ;;
'set power 1') touch /run/bmc/on ;;
*) exit 1 ;;
esac
END
chmod 755 chassis

cat >lan.conf <<'END'
name "node01"
set_working_mc 0x20
startlan 1
addr 10.0.9.1 623
priv_limit admin
allowed_auths_admin md5
guid 0123456789abcdef0123456789abcdef
endlan
chassis_control "/run/bmc/chassis"
user 2 true "admin" "a$ecret" admin 10 md5
END

cat >commands <<'END'
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 1 1 0 0x9f 1 1
mc_enable 0x20
END
setsid ipmi_sim -n -c lan.conf -f commands -s . </dev/null >log 2>&1 &
