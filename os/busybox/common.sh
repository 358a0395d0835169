# Functions shared by the scripts of this OS definition; source this file.
# shellcheck shell=sh

PATH=/usr/sbin:/usr/bin:/sbin:/bin
export PATH

die() {
	echo "busybox: $*" >&2
	exit 1
}

# Fails if the variable named $1 is unset or empty.
need() {
	eval "[ -n \"\${$1:-}\" ]" || die "environment variable $1 is not set"
}

# Prints the value of NIC_$1_$2, if set.
nic() {
	eval "echo \"\${NIC_$1_$2:-}\""
}

# Writes the files hostname and hosts for instance $2 into directory $1.
write_names() {
	case $2 in
	*[!A-Za-z0-9.-]*) die "'$2' is not a host name" ;;
	esac
	echo "$2" >"$1/hostname"
	{
		echo '127.0.0.1 localhost'
		echo "127.0.1.1 $2 ${2%%.*}"
	} >"$1/hosts"
}

# Prints the netmask for prefix length $1 (default: 24).
netmask() {
	bits=${1:-24}
	mask=
	for _ in 1 2 3 4; do
		take=$((bits > 8 ? 8 : bits))
		mask=$mask${mask:+.}$((256 - (1 << (8 - take))))
		bits=$((bits - take))
	done
	echo "$mask"
}

# Prints the instance's /etc/network/interfaces. NIC n of the instance is the guest's eth<n>.
write_interfaces() {
	echo 'auto lo'
	echo 'iface lo inet loopback'
	n=0
	while [ "$n" -lt "${NIC_COUNT:-0}" ]; do
		ip=$(nic "$n" IP)
		subnet=$(nic "$n" NETWORK_SUBNET)
		gateway=$(nic "$n" NETWORK_GATEWAY)
		echo
		echo "auto eth$n"
		case $ip in
		'')
			# No address: bring the link up, so that the guest can configure one.
			echo "iface eth$n inet manual"
			echo "	up ip link set eth$n up"
			;;
		*[!0-9a-f.:]*) die "NIC $n: '$ip' is not an IP address" ;;
		*:*)
			subnet=$(nic "$n" NETWORK_SUBNET6)
			gateway=$(nic "$n" NETWORK_GATEWAY6)
			prefix=${subnet##*/}
			echo "iface eth$n inet6 static"
			echo "	address $ip"
			echo "	netmask ${prefix:-64}"
			[ -z "$gateway" ] || echo "	gateway $gateway"
			;;
		*)
			echo "iface eth$n inet static"
			echo "	address $ip"
			echo "	netmask $(netmask "${subnet##*/}")"
			[ -z "$gateway" ] || echo "	gateway $gateway"
			mtu=$(nic "$n" NETWORK_MTU)
			[ -z "$mtu" ] || echo "	pre-up ip link set eth$n mtu $mtu"
			for server in $(nic "$n" NETWORK_NAMESERVERS); do
				echo "	up grep -qsw $server /etc/resolv.conf || echo nameserver $server >>/etc/resolv.conf"
			done
			;;
		esac
		n=$((n + 1))
	done
}
