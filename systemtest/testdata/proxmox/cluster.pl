# The membership and the guests of the Proxmox cluster. The test creates /etc/pve/offline/NODE for a
# node that has failed, and a configuration for each guest.
package PVE::Cluster;

use strict;
use warnings;

sub get_nodelist { return [qw(pve1 pve2)] }

sub get_members { return { map { $_ => { online => -e "/etc/pve/offline/$_" ? 0 : 1 } } @{ get_nodelist() } } }

sub get_vmlist {
    my @configurations = glob('/etc/pve/nodes/*/qemu-server/*.conf');
    return { ids => { map { m{nodes/(\w+)/qemu-server/(\d+)} ? ($2 => { node => $1, type => 'qemu' }) : () } @configurations } };
}

1;
