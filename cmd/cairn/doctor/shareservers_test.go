package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

func TestShareServersWithKernelNFSNeedProgramsAndModule(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for server, isNeeded := range map[string]bool{node.NFSKernel: true, node.NFSGanesha: false} {
		var config node.Config
		config.NFS, config.ShareServers = &node.NFSConfig{Server: node.NFSGanesha}, &node.ShareServersConfig{NFSServer: server}
		findings := fmt.Sprint(Run(t.Context(), shareServerChecks(config)))
		if strings.Contains(findings, "rpc.mountd: is not installed; install the package nfs-kernel-server") != isNeeded {
			t.Errorf("%s: got findings %s", server, findings)
		}
		if modules := node.Modules(config); slices.Contains(modules, "nfsd") != isNeeded {
			t.Errorf("%s: got modules %v", server, modules)
		}
	}
}
