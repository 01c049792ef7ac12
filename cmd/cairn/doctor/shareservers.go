package doctor

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

// shareServerChecks returns the checks of the section [share_servers].
func shareServerChecks(config node.Config) []Check {
	networks, management, err := node.ShareServerNetworks(config)
	checks := []Check{{"share servers", func(context.Context) Finding {
		switch {
		case err != nil:
			return problemFinding("%v", err)
		case config.NFS == nil && config.SMB == nil:
			return adviceFinding("serve nothing; add the section [nfs] or [smb]")
		case len(networks) == 0:
			return adviceFinding("reach no network; add a section [[share_servers.networks]]")
		case os.Geteuid() != 0:
			return problemFinding("share_servers: needs root; run the server and this command as root")
		}
		return okFinding("enabled")
	}}}
	if node.ShareServerNFS(config) == node.NFSKernel {
		for _, program := range sandbox.KernelNFSPrograms() {
			checks = append(checks, Check{"tool " + program[0], func(context.Context) Finding { return checkProgramInstalled(program[0], program[1]) }})
		}
	}
	for _, network := range networks {
		checks = append(checks, Check{"network " + network.Name, func(context.Context) Finding { return checkPhysicalNetwork(network, management) }})
	}
	return checks
}

func checkPhysicalNetwork(network sandbox.Network, management []netip.Addr) Finding {
	addresses, err := network.NodeAddresses()
	if errors.Is(err, cairn.ErrNotFound) {
		return problemFinding("device %s of network %s: does not exist; to see this machine's devices: ip link", network.Device, network.Name)
	} else if err != nil {
		return problemFinding("%v", err)
	}
	if err := network.CheckDevice(); err != nil {
		return problemFinding("%s; to bring it up: ip link set %s up", errorTextWithoutSentinel(err), network.Device)
	}
	kinds, err := network.Kinds(management)
	switch {
	case err != nil:
		return problemFinding("%v", err)
	case network.VXLAN != nil:
		return okFinding("VXLAN on %s", network.Device)
	case !slices.Contains(kinds, cairn.SegmentFlat):
		return okFinding("VLANs on %s, and no flat segment, because that is the management network", network.Device)
	case len(addresses) > 0:
		return adviceFinding("clients of the flat segment on %s can reach this node at %s; remove that address, or use only VLANs", network.Device, addresses[0])
	}
	return okFinding("a flat segment and VLANs on %s", network.Device)
}
