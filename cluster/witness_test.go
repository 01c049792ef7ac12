package cluster_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

func startPairWithWitness(t *testing.T) (*clustertest.Cluster, *clustertest.Server) {
	t.Helper()
	c := clustertest.Start(t, 2)
	witness := c.AddWitness("w")
	c.Settle()
	return c, witness
}

func expectNoKeys(t *testing.T, dataDir string) {
	t.Helper()
	id, err := cluster.LoadIdentity(dataDir)
	if err != nil {
		t.Fatal(err)
	}
	if _, keys, err := id.EncodeAuthorities(); err != nil || len(keys)+len(id.Secret()) > 0 {
		t.Errorf("the witness has keys, or they cannot be read: %v", err)
	}
}

func TestWitnessTakesPartInCARotationWithoutKeys(t *testing.T) {
	t.Parallel()
	c, witness := startPairWithWitness(t)
	expectNoKeys(t, witness.DataDir)
	old := c.Leader().Identity().Authority().Fingerprint()
	c.WaitFor("the rotation starts", func() bool {
		return c.Leader().ReplaceAuthority(t.Context(), clustertest.Meta()) == nil || c.Leader().View().Cluster().NextCA != ""
	})
	expectNoKeys(t, witness.DataDir)
	c.WaitFor("the rotation finishes", func() bool {
		return c.Leader().FinishAuthority(t.Context(), clustertest.Meta(), true) == nil || c.Leader().View().Cluster().NextCA == ""
	})
	c.WaitFor("the witness drops the old CA", func() bool { return witness.Identity().Authority().Fingerprint() != old })
	c.Restart(c.Index(witness))
	expectNoKeys(t, witness.DataDir)
	c.Kill(c.Index(c.Leader()))
	createShareTypeOnLeader(t, c, "after") // This needs the witness's vote.
}

func TestWitnessLacksTheRightsOfStorageNodes(t *testing.T) {
	t.Parallel()
	c, witness := startPairWithWitness(t)
	leader, self := c.Leader(), witness.Identity().Node
	conn, err := witness.ReadyConn(t.Context(), leader.Identity().Node)
	if err != nil {
		t.Fatal(err)
	}
	peer := peerv1.NewPeerServiceClient(conn)
	for name, call := range map[string]func(context.Context) error{
		"forward a join": func(ctx context.Context) error { _, err := peer.Admit(ctx, &peerv1.AdmitRequest{}); return err },
		"install a CA": func(ctx context.Context) error {
			_, err := peer.TakeAuthority(ctx, &peerv1.TakeAuthorityRequest{})
			return err
		},
		"claim a task": func(ctx context.Context) error {
			_, err := peer.Apply(ctx, &peerv1.ApplyRequest{Command: fsm.Encode(fsm.Meta{Actor: "node/" + string(self)}, &fsm.ClaimTask{Node: self})})
			return err
		},
	} {
		if err := call(t.Context()); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: got %v, want a denial", name, err)
		}
	}
	if stream, err := witness.DialMirror(t.Context(), leader.Identity().Node); err == nil {
		defer stream.Close()
		if _, err := stream.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "bad certificate") {
			t.Errorf("a mirror stream from the witness: %v", err)
		}
	}
	if _, err := leader.DialMirror(t.Context(), self); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("a mirror stream to the witness: %v", err)
	}
	if err := leader.TransferLeadership(t.Context(), self); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("TransferLeadership() to the witness = %v", err)
	}
	if token, err := cluster.ParseToken(c.Token("n9")); err != nil || slices.Contains(token.Addresses, witness.Address) {
		t.Errorf("a join token has the addresses %v: %v", token.Addresses, err)
	}
	if _, err := cluster.FetchBackup(t.Context(), witness.DataDir, witness.Address); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("FetchBackup() on the witness = %v", err)
	}
}

func TestNewWitnessReplacesTheFormer(t *testing.T) {
	t.Parallel()
	c, first := startPairWithWitness(t)
	awaitVote := func(s *clustertest.Server) {
		c.WaitFor("the new witness votes", func() bool {
			members := c.Leader().Status().Members
			return len(members) == 3 && slices.ContainsFunc(members, func(m cluster.Member) bool { return m.Votes && m.Node.ID == s.Identity().Node })
		})
	}
	second := c.AddWitness("w")
	awaitVote(second)
	expectNodeStopsAsRemoved(t, first)
	c.Kill(c.Index(second))
	third := c.AddWitness("other")
	awaitVote(third)

	c.Kill(1 - c.Index(c.Leader()))
	_, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: t.TempDir(), Token: c.Token("late"), IsWitness: true})
	if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "quorum would be lost") {
		t.Errorf("Join() while the quorum depends on the former witness = %v", err)
	}
}

func TestWitnessVotesAfterTheThirdStorageNodeLeaves(t *testing.T) {
	t.Parallel()
	for name, offset := range map[string]int{"the leader": 0, "a follower": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.Start(t, 3)
			witness := c.AddWitness("w").Identity().Node
			c.Settle()
			votes := func(s cluster.Status) bool {
				return slices.ContainsFunc(s.Members, func(m cluster.Member) bool { return m.Votes && m.Node.ID == witness })
			}
			leader := c.Leader()
			if s := leader.Status(); votes(s) || s.MissingVoters() != 0 {
				t.Fatalf("with three storage nodes, the status is %+v", s)
			}
			leaving, staying := c.Nodes[(c.Index(leader)+offset)%3].Identity().Node, c.Nodes[(c.Index(leader)+2)%3]
			if result, err := leader.RemoveMember(t.Context(), clustertest.Meta(), leaving, false); err != nil || result.Err != nil {
				t.Fatal(err, result.Err)
			}
			c.WaitFor("the witness votes", func() bool {
				s := staying.Status()
				if len(s.Members) == 3 && !votes(s) && s.MissingVoters() != 1 {
					t.Fatalf("the missing vote is not reported: %+v", s)
				}
				return votes(s)
			})
		})
	}
}

func TestWitnessNeedsUpgradedNodes(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	token, leader := c.Token("w"), c.Leader()
	old := *leader.View().Node(leader.Identity().Node)
	old.CommandVersion = 10
	if result, err := leader.Apply(t.Context(), clustertest.Meta(), &fsm.RegisterNode{Node: old}); err != nil || result.Err != nil {
		t.Fatal(err, result.Err)
	}
	_, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: t.TempDir(), Token: token, IsWitness: true})
	if !errors.Is(err, cairn.ErrUpgrade) || !strings.Contains(err.Error(), "n1") {
		t.Errorf("Join() = %v, want ErrUpgrade", err)
	}
}
