package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestChosenPassword(t *testing.T) {
	const first, second = "correct horse ü", "battery staple 2"
	for _, protocol := range []cairn.Protocol{cairn.ProtocolWebDAV, cairn.ProtocolSMB} {
		t.Run(string(protocol), func(t *testing.T) {
			c := newTestCluster(t, 1)
			node := c.nodeByName("n1")
			pool := *c.machine.View().Pool(cairn.MakePoolID(node.id, "data"))
			pool.Protocols = []cairn.Protocol{protocol}
			c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
			api, ctx, target := c.adminClient(), t.Context(), &pb.AccessTarget{Share: "docs"}
			if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Protocol: string(protocol)}); err != nil {
				t.Fatal(err)
			}
			c.reconcileReplicas()
			allow := func(kind, who, password string) (*pb.AllowAccessResponse, error) {
				return api.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: target, Kind: kind, Who: who, Level: "rw", Password: password})
			}
			allowed, err := allow("user", "ann", first)
			if err != nil {
				t.Fatal(err)
			}
			checkStored := func(want string) {
				t.Helper()
				secret := c.machine.View().Rule(cairn.RuleID(allowed.GetRule().GetId())).Secret
				if !secret.Matches(want) || strings.Contains(string(secret.Salt), want) {
					t.Errorf("the secret is not that of %q, or contains it", want)
				}
				if got, err := seal.Key(node.server.cfg.AttachmentKey).OpenLoginSecret("ann", secret); protocol.Traits().Logins && got != want {
					t.Errorf("the SMB server would get %q, %v; want %q", got, err, want)
				}
			}
			checkStored(first)
			for name, test := range map[string]struct {
				kind, who, password string
				want                error
			}{
				"repeated":         {"user", "ann", first, nil},
				"another password": {"user", "ann", second, cairn.ErrExists},
				"too short":        {"user", "bob", "short", cairn.ErrInvalid},
				"too long":         {"user", "bob", strings.Repeat("x", maxChosenPassword+1), cairn.ErrInvalid},
				"two lines":        {"user", "bob", first + "\nx", cairn.ErrInvalid},
				"not a user":       {"ip", "10.0.0.1", first, cairn.ErrInvalid},
			} {
				if _, err := allow(test.kind, test.who, test.password); !errors.Is(err, test.want) {
					t.Errorf("%s: %v, want %v", name, err, test.want)
				}
			}
			checkStored(first)
			for _, chosen := range []string{second, ""} {
				reset, err := api.Access().ResetPassword(ctx, &pb.ResetPasswordRequest{Target: target, User: "ann", Password: chosen})
				if err != nil || chosen != "" && reset.GetPassword().GetPassword() != chosen {
					t.Fatalf("reset to %q: %v, %v", chosen, reset, err)
				}
				checkStored(reset.GetPassword().GetPassword())
			}
		})
	}
}
