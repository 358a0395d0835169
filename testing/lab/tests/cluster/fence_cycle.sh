#!/bin/sh
# A fence agent that takes 'reboot', and nothing else. The lab's outlets can only be switched off: the test starts the node.
sed -n '/^port=/p; s/^action=reboot$/action=off/p' | fence_lab
