package node

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// readPlusFixedIn is the first Ganesha that rejects READ_PLUS of NFS 4.2, so that clients use READ.
// Earlier ones return no data. Linux sends that request since 6.6.
const readPlusFixedIn = "6.2"

// omitsNFS42 implements ganesha.Config.OmitsV42. A Ganesha of an unknown version counts as faulty.
func (n *Node) omitsNFS42() bool {
	cluster := n.member.View().Cluster()
	mayOmit := cluster != nil && cluster.RejectsFaultyNFS42
	if known := n.ganeshaVersion.Load(); known != nil {
		return mayOmit && !version.AtLeast(*known, readPlusFixedIn)
	}
	ctx, cancel := context.WithTimeout(context.Background(), versionTimeout)
	defer cancel()
	found, err := version.Ganesha(ganesha.DefaultConfig().Binary).Read(ctx, tool.NewMachine())
	if err != nil || cluster == nil { // logStorageToolVersions has logged the error.
		return mayOmit
	}
	isFaulty := !version.AtLeast(found, readPlusFixedIn)
	if n.ganeshaVersion.Swap(&found) == nil && isFaulty && !mayOmit {
		n.logger.Warn("this NFS-Ganesha returns no data to Linux 6.6 and later over NFS 4.2; mount with vers=4.1, or upgrade it", "version", found, "fixed", readPlusFixedIn)
	}
	return mayOmit && isFaulty
}
