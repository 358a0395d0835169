#!/bin/sh
# An oob_program that records the requested power state.
case $1 in
power-status) if [ -e "/run/$2.off" ]; then echo '{"powered": false}'; else echo '{"powered": true}'; fi ;;
power-off) touch "/run/$2.off" && printf 'port=%s\naction=off\n' "$2" | @FENCE@ ;;
power-on) rm "/run/$2.off" ;;
health) echo '[["disk", "OK"], ["fan", "WARNING"]]' ;;
*) exec sleep 100 ;;
esac
