package fence

import (
	"fmt"
	"os"
	"strings"

	"github.com/cairn-storage/cairn"
)

// KernelPorts is the file that lists the ports of the kernel's NFS server in this network
// namespace.
const KernelPorts = "/proc/fs/nfsd/portlist"

// CheckPorts returns nil if the gate covers every port of the server. It returns
// cairn.ErrNotSupported for any other port and for RDMA, which bypasses the packet filter. It
// returns fs.ErrNotExist if the kernel has no NFS server yet.
func (g *Gate) CheckPorts() error {
	if g.Ports == "" {
		return nil
	}
	text, err := os.ReadFile(g.Ports)
	if err != nil {
		return fmt.Errorf("ports of the NFS server: %w", err)
	}
	want := fmt.Sprint(g.Port)
	for line := range strings.Lines(string(text)) {
		transport, port, _ := strings.Cut(strings.TrimSpace(line), " ")
		if transport != "tcp" && transport != "udp" || port != want {
			return fmt.Errorf("the NFS server listens on %s port %q too, but the gate covers only TCP and UDP port %s; "+
				"set that port and rdma=n in the section [nfsd] of /etc/nfs.conf, and restart that server: %w", transport, port, want, cairn.ErrNotSupported)
		}
	}
	return nil
}
