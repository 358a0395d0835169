#!/bin/sh
# A fence agent that supports only 'reboot'. The lab's PDU can only power off, so the test starts the node again.
sed -n '/^port=/p; s/^action=reboot$/action=off/p' | fence_lab
