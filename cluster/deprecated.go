package cluster

import (
	"context"

	"github.com/cairn-storage/cairn"
	"google.golang.org/grpc"
)

// Deprecated: Use [Node.HasEmptyLog].
func (n *Node) Blank() bool { return n.HasEmptyLog() }

// Deprecated: Use [Node.ReadyConn].
func (n *Node) Reach(ctx context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	return n.ReadyConn(ctx, id)
}

// Deprecated: Use [Recovery.ForceSingleVoter].
func (r *Recovery) GoOn(lost []*cairn.Node) error { return r.ForceSingleVoter(lost) }
