package assembly

import (
	"cmp"
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/peer"
	"github.com/cairn-storage/cairn/rpc/server"
)

// APIConfig returns a configuration of the API with all that the assembly provides.
func (n *Node) APIConfig() server.Config {
	id := n.Member.Identity()
	return server.Config{
		Self: n.self, State: n.Member, Leadership: n.Member, Membership: membership{n.Member, n}, Authority: n.Member,
		Explain: n.status.StatusFunc(n.Member, n.self), Replication: &peer.Standbys{Client: n.client, Failover: n.Leader},
		MirrorStates: n.client.MirrorStates, ConfirmSurvivors: n.Shares.ConfirmSurvivors, CanVerify: n.Shares.CanVerify,
		Proof: server.Proof{PasswordKey: id.Secret, AttachmentKey: id.ClusterKey}, NewVolumeKey: n.Member.NewVolumeKey, RotateKey: n.Member.RotateWrappingKey,
	}
}

// membership adapts the cluster member to server.Membership.
type membership struct {
	*cluster.Node
	assembled *Node
}

// Status implements server.Membership.
func (m membership) Status() server.Status { return m.assembled.StatusIn(m.View()) }

// StatusIn returns the status of the members that a view lists.
func (n *Node) StatusIn(v *fsm.View) server.Status {
	status := n.Member.StatusIn(v)
	out := server.Status{Leader: status.Leader, Term: status.Term, MissingVoters: status.MissingVoters()}
	for _, one := range status.Members {
		if one.InRaft {
			out.Members = append(out.Members, server.Member{
				Node: one.Node.ID, Address: one.Node.Address, Voter: one.Votes, Answers: one.Answers || one.Node.ID == status.Node,
				ClockOffset: one.Skew, LastIndex: one.LastLog, Version: one.Version,
			})
		}
	}
	return out
}

// RemoveMember implements server.Membership.
func (m membership) RemoveMember(ctx context.Context, meta fsm.Meta, node cairn.NodeID, force bool) error {
	result, err := m.Node.RemoveMember(ctx, meta, node, force)
	return cmp.Or(err, result.Err)
}
