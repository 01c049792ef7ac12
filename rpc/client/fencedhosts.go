package client

import (
	"slices"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// HasFencedHosts reports whether a volume has hosts that were detached because they may have lost
// writes. ListAttachments returns them.
func HasFencedHosts(volume *pb.Share) bool {
	return slices.ContainsFunc(volume.GetConditions(), func(c *pb.Condition) bool { return c.GetReason() == string(cairn.ReasonHostFenced) })
}
