package node

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

const (
	// readPlusFixedIn is the first Ganesha that rejects READ_PLUS of NFS 4.2, so that clients use READ.
	// Earlier ones return no data. Linux sends that request since 6.6.
	readPlusFixedIn = "6.2"
	// maxVersionSince is the first command version whose nodes know the key nfs.max_version.
	maxVersionSince = 11
)

// omitsNFS42 implements ganesha.Config.OmitsV42.
func (n *Node) omitsNFS42() bool {
	if c := n.served().config.NFS; c != nil && c.MaxVersion != "" {
		return c.MaxVersion == "4.1"
	}
	cluster := n.member.View().Cluster()
	return cluster != nil && cluster.RejectsFaultyNFS42 && n.hasFaultyGanesha(context.Background())
}

// checkNFS42 fails while an upgraded cluster offers NFS 4.2 with a faulty Ganesha. Only the
// administrator can choose, because mounts that use that version stop working without it.
func (n *Node) checkNFS42(ctx context.Context) error {
	config, view := n.served().config, n.member.View()
	runsGanesha := config.NFS != nil && (config.NFS.Server == NFSGanesha || ShareServerNFS(config) == NFSGanesha)
	isUpgraded := view.Cluster() != nil && !view.Cluster().RejectsFaultyNFS42 && view.CommandVersion() >= maxVersionSince
	if !runsGanesha || !isUpgraded || config.NFS.MaxVersion != "" || !n.hasFaultyGanesha(ctx) {
		return nil
	}
	return fmt.Errorf("NFS 4.2: Ganesha before %s returns empty files to Linux 6.6 and later; mount with vers=4.1 and then set max_version of nfs to 4.1, or set it to 4.2 if all clients are older", readPlusFixedIn)
}

// hasFaultyGanesha counts a Ganesha of an unknown version as faulty.
func (n *Node) hasFaultyGanesha(ctx context.Context) bool {
	if n.ganeshaVersion.Load() == nil {
		ctx, cancel := context.WithTimeout(ctx, versionTimeout)
		defer cancel()
		found, err := version.Ganesha(ganesha.DefaultConfig().Binary).Read(ctx, tool.NewMachine())
		if err != nil { // logStorageToolVersions has logged the error.
			return true
		}
		n.ganeshaVersion.Store(&found)
	}
	return !version.AtLeast(*n.ganeshaVersion.Load(), readPlusFixedIn)
}
