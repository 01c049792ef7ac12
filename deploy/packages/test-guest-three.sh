# shellcheck shell=bash disable=SC2154 # the script `test` sets the variables
# Part of the package test: a guest on three storage nodes.

# shellcheck source=deploy/packages/hypervisors.sh
source "$here/hypervisors.sh"
site mirrored
# shellcheck source=deploy/packages/guest.sh
source "$here/guest.sh"
