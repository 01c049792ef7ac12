package server

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newMutation(token string) *pb.Mutation { return &pb.Mutation{Token: token} }

// TestAllowAccessUpdatesExistingRuleLevel checks that allowing an existing rule at another level
// changes only that rule's level, and keeps the user's password.
func TestAllowAccessUpdatesExistingRuleLevel(t *testing.T) {
	c := newTestCluster(t, 1)
	api, target := c.adminClient(), &pb.AccessTarget{Share: "a"}
	c.createShare(api, "a", gib)
	allow := func(kind, who, level string, dry bool) *pb.AllowAccessResponse {
		t.Helper()
		response, err := api.Access().AllowAccess(t.Context(), &pb.AllowAccessRequest{Mutation: &pb.Mutation{DryRun: dry}, Target: target, Kind: kind, Who: who, Level: level})
		if err != nil || response.GetRule().GetLevel() != level {
			t.Fatalf("%s %s %s: %v, %v", kind, who, level, response, err)
		}
		return response
	}
	ann, host := allow("user", "ann", "rw", false), allow("ip", "10.0.0.7", "ro", false)
	c.reconcileReplicas()
	secret := c.machine.View().Rule(cairn.RuleID(ann.GetRule().GetId())).Secret
	allow("user", "ann", "ro", true)
	for range 2 {
		if again := allow("user", "ann", "ro", false); again.GetRule().GetId() != ann.GetRule().GetId() || again.GetPassword() != nil {
			t.Errorf("changing the level created a new rule: %v", again)
		}
	}
	if again := allow("ip", "10.0.0.7", "rw", false); again.GetRule().GetId() != host.GetRule().GetId() {
		t.Errorf("changing the level created a new rule: %v", again)
	}
	c.reconcileReplicas()
	rules, err := api.Access().ListAccess(t.Context(), &pb.ListAccessRequest{Target: target})
	if err != nil || len(rules.GetRules()) != 2 {
		t.Fatalf("%v, %v", rules, err)
	}
	for i, want := range []string{"10.0.0.7 rw active", "ann ro active"} {
		if r := rules.GetRules()[i]; r.GetWho()+" "+r.GetLevel()+" "+r.GetState() != want {
			t.Errorf("got %v, want %s", r, want)
		}
	}
	if now := c.machine.View().Rule(cairn.RuleID(ann.GetRule().GetId())).Secret; !bytes.Equal(now.Hash, secret.Hash) {
		t.Error("the password has changed with the level")
	}
}

// TestRetriesGetTheFirstResponse simulates a client that lost a response. It retries requests after
// their object was deleted or renamed, or the free space was used up.
func TestRetriesGetTheFirstResponse(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()

	req := &pb.CreateShareRequest{Mutation: newMutation("create"), Name: "a", Size: 80 * gib}
	first, err := api.Shares().CreateShare(ctx, req)
	if err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	// The retry must succeed, although no pool has space for a second share of this size.
	again, err := api.Shares().CreateShare(ctx, req)
	if err != nil || again.GetShare().GetId() != first.GetShare().GetId() || again.GetExisted() {
		t.Fatalf("create again: %v, %v", again, err)
	}
	other, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a", Size: 80 * gib})
	if err != nil || other.GetShare().GetId() != first.GetShare().GetId() || !other.GetExisted() {
		t.Fatalf("another request for the same share: %v, %v", other, err)
	}

	grow := &pb.ResizeShareRequest{Mutation: newMutation("grow"), Share: "a", Size: 90 * gib}
	if _, err := api.Shares().ResizeShare(ctx, grow); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	if done, err := api.Shares().ResizeShare(ctx, grow); err != nil || done.GetShare().GetSize() != 90*gib {
		t.Fatalf("extend again: %v, %v", done, err)
	}

	target := &pb.AccessTarget{Share: "a"}
	rule, err := api.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: target, Kind: "ip", Who: "10.0.0.7", Level: "rw"})
	if err != nil {
		t.Fatal(err)
	}
	deny := &pb.DenyAccessRequest{Mutation: newMutation("deny"), Target: target, Kind: "ip", Who: "10.0.0.7"}
	for range 2 {
		if response, err := api.Access().DenyAccess(ctx, deny); err != nil || response.GetId() != rule.GetRule().GetId() {
			t.Fatalf("deny: %v, %v", response, err)
		}
		c.reconcileReplicas()
	}

	name := "b"
	rename := &pb.UpdateShareRequest{Mutation: newMutation("rename"), Share: "a", Name: &name}
	for range 2 {
		if response, err := api.Shares().UpdateShare(ctx, rename); err != nil || response.GetShare().GetName() != "b" {
			t.Fatalf("rename: %v, %v", response, err)
		}
	}

	drop := &pb.DeleteShareRequest{Mutation: newMutation("delete"), Share: "b"}
	for range 2 {
		if response, err := api.Shares().DeleteShare(ctx, drop); err != nil || response.GetId() != first.GetShare().GetId() {
			t.Fatalf("delete: %v, %v", response, err)
		}
		c.reconcileReplicas()
	}
	if _, err := api.Shares().CreateShare(ctx, req); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("retried create after the deletion: %v, want an error that the share no longer exists", err)
	}
	if n := len(c.shareNames()); n != 0 {
		t.Errorf("%d shares are left", n)
	}
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Mutation: newMutation("create"), Share: "b"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("another operation under a used token: %v", err)
	}
}

// TestStaleLocalStateIsNotTrusted runs requests on a leader whose local state is stale: it shows a
// share's outdated size, and later a share that has been deleted.
func TestStaleLocalStateIsNotTrusted(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()
	c.createShare(api, "a", gib)
	c.reconcileReplicas()
	node := c.nodeByName("n1")
	c.mu.Lock()
	node.staleView = c.machine.View()
	c.mu.Unlock()
	first := c.machine.View().ShareByName(cairn.DefaultProject, cairn.FormatFiles, "a")

	c.mustApply(&fsm.SetSize{ID: first.ID, Kind: cairn.TaskExtend, Size: 3 * gib, Task: "t-1"})
	c.reconcileReplicas()
	_, err := api.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Share: "a", Size: 2 * gib})
	if !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), "cannot be extended to 2GiB") {
		t.Errorf("extend to less than the share's current size: %v", err)
	}
	if size := c.machine.View().Replica(first.Active).Want.Size; size != 3*gib {
		t.Errorf("extend set the desired size to %s", cairn.FormatSize(size))
	}

	c.mustApply(&fsm.DeleteShare{ID: first.ID})
	c.reconcileReplicas()
	created, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a", Size: gib})
	if err != nil || created.GetExisted() || created.GetShare().GetId() == string(first.ID) {
		t.Errorf("create with the name of a deleted share: %v, %v", created, err)
	}
}

func (c *testCluster) shareNames() (names []string) {
	for s := range c.machine.View().Shares("") {
		names = append(names, s.Name)
	}
	return names
}

// TestRulePasswordIsReturnedOnlyToItsCreator checks that only the request which created a password,
// and its retries on any node, receive it. The stored hash must match the password, and no other
// rule may get the same one.
func TestRulePasswordIsReturnedOnlyToItsCreator(t *testing.T) {
	c := newTestCluster(t, 2)
	ctx, target := t.Context(), &pb.AccessTarget{Share: "a"}
	n1, n2 := c.adminClient("n1"), c.adminClient("n2")
	share := c.createShare(n1, "a", gib)
	allowUser := func(api *client.Client, token, who string) *pb.AllowAccessResponse {
		t.Helper()
		response, err := api.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Mutation: newMutation(token), Target: target, Kind: "user", Who: who, Level: "rw"})
		if err != nil {
			t.Fatal(err)
		}
		return response
	}
	first := allowUser(n1, "t1", "ann")
	password := first.GetPassword().GetPassword()
	if len(password) != 32 || first.GetPassword().GetWho() != "ann" {
		t.Fatalf("password %q", password)
	}
	if again := allowUser(n2, "t1", "ann"); again.GetPassword().GetPassword() != password || again.GetRule().GetId() != first.GetRule().GetId() {
		t.Errorf("the retry got %v", again)
	}
	if later := allowUser(n1, "t2", "ann"); later.GetPassword() != nil || later.GetRule().GetId() != first.GetRule().GetId() {
		t.Errorf("a different request received %v", later)
	}
	if bob := allowUser(n1, "t3", "bob"); bob.GetPassword().GetPassword() == password {
		t.Error("two users have the same password")
	}
	row := c.machine.View().Rule(cairn.RuleID(first.GetRule().GetId()))
	if !row.Secret.Matches(password) || row.Secret.Matches(strings.ToLower(password)) {
		t.Error("the stored hash does not match the password")
	}

	set := &pb.SetAccessRequest{Mutation: newMutation("t4"), Target: target, Rules: []*pb.AccessRule{
		{Kind: "user", Who: "ann", Level: "ro"}, {Kind: "user", Who: "eve", Level: "ro"}, {Kind: "ip", Who: "10.0.0.1/32", Level: "rw"},
	}}
	var passwords []*pb.NewPassword
	for range 2 {
		response, err := n2.Access().SetAccess(ctx, set)
		if err != nil {
			t.Fatal(err)
		}
		if len(response.GetPasswords()) != 1 || response.GetPasswords()[0].GetWho() != "eve" || len(response.GetRules()) != 4 {
			t.Fatalf("set: %v", response)
		}
		passwords = append(passwords, response.GetPasswords()...)
	}
	if passwords[0].GetPassword() != passwords[1].GetPassword() {
		t.Error("the retry returned a different password")
	}
	c.reconcileReplicas()
	rules, err := n1.Access().ListAccess(ctx, &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: share.GetId()}})
	if err != nil || len(rules.GetRules()) != 3 || rules.GetRules()[0].GetWho() != "10.0.0.1" {
		t.Errorf("rules: %v, %v", rules, err)
	}
	for _, token := range []string{"", ""} {
		_, _ = n1.Access().DenyAccess(ctx, &pb.DenyAccessRequest{Target: target, Kind: "user", Who: "eve"})
		c.reconcileReplicas()
		passwords = append(passwords, allowUser(n1, token, "eve").GetPassword())
	}
	if passwords[2].GetPassword() == passwords[3].GetPassword() || passwords[2] == nil {
		t.Error("a new rule without an idempotency token got the old password")
	}
}

// TestDryRunChangesNothing checks that dry runs return the would-be result and leave the state
// unchanged.
func TestDryRunChangesNothing(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ctx, dry := c.adminClient(), t.Context(), &pb.Mutation{DryRun: true}
	c.createShare(api, "a", gib)
	c.createSnapshot(api, "a", "s")
	before := c.machine.View().Digest()
	name := "b"
	calls := map[string]func() (proto.Message, error){
		`status:"creating"`: func() (proto.Message, error) {
			return api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Mutation: dry, Name: "new", Size: gib})
		},
		`manila_status:"manage_starting"`: func() (proto.Message, error) {
			return api.Shares().ManageShare(ctx, &pb.ManageShareRequest{Mutation: dry, Name: "new", Size: gib, Node: "n1", Pool: "data", Object: "x"})
		},
		`manila_status:"extending"`: func() (proto.Message, error) {
			return api.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Mutation: dry, Share: "a", Size: 2 * gib})
		},
		`manila_status:"reverting"`: func() (proto.Message, error) {
			return api.Shares().RevertShare(ctx, &pb.RevertShareRequest{Mutation: dry, Share: "a", Snapshot: "s"})
		},
		`name:"b"`: func() (proto.Message, error) {
			return api.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Mutation: dry, Share: "a", Name: &name, SetMetadata: map[string]string{"k": "v"}})
		},
		`name:"s2"`: func() (proto.Message, error) {
			return api.Snapshots().CreateSnapshot(ctx, &pb.CreateSnapshotRequest{Mutation: dry, Share: "a", Name: "s2"})
		},
		`id:`: func() (proto.Message, error) {
			return api.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Mutation: dry, Share: "a", Snapshot: "s"})
		},
		`who:"ann"`: func() (proto.Message, error) {
			return api.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Mutation: dry, Target: &pb.AccessTarget{Share: "a"}, Kind: "user", Who: "ann", Level: "rw"})
		},
		`draining:true`: func() (proto.Message, error) {
			return api.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Mutation: dry, Node: "n1"})
		},
		`lost_shares:"default/a"`: func() (proto.Message, error) {
			return api.Nodes().RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: dry, Node: "n1", Force: true})
		},
		`frozen:true`: func() (proto.Message, error) {
			return api.Pools().FreezePool(ctx, &pb.FreezePoolRequest{Mutation: dry, Pool: "n1/data"})
		},
		`name:"gold"`: func() (proto.Message, error) {
			return api.Types().CreateType(ctx, &pb.CreateTypeRequest{Mutation: dry, Type: &pb.ShareType{Name: "gold"}})
		},
		`shares:5`: func() (proto.Message, error) {
			five := int64(5)
			return api.Quotas().SetQuota(ctx, &pb.SetQuotaRequest{Mutation: dry, Project: "p", Shares: &five})
		},
		`expires_at:`: func() (proto.Message, error) {
			return api.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Mutation: dry, Name: "n9"})
		},
		`role:"reader"`: func() (proto.Message, error) {
			_, csr, err := client.NewKeyAndCSR("u")
			if err != nil {
				return nil, err
			}
			return api.Users().CreateUser(ctx, &pb.CreateUserRequest{Mutation: dry, User: &pb.User{Name: "u", Role: "reader"}, Csr: csr})
		},
	}
	for want, call := range calls {
		response, err := call()
		if err != nil {
			t.Errorf("%s: %v", want, err)
			continue
		}
		// The protobuf text format randomly puts one or two spaces between fields.
		if text := strings.ReplaceAll(response.ProtoReflect().Interface().(interface{ String() string }).String(), "  ", " "); !strings.Contains(text, want) {
			t.Errorf("want %s in %s", want, text)
		}
		if strings.Contains(response.(interface{ String() string }).String(), "password") {
			t.Errorf("%s: a dry run shows a password", want)
		}
	}
	if now := c.machine.View().Digest(); now != before {
		t.Error("dry runs have changed the state")
	}
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Mutation: dry, Share: "a"}); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("a dry run must fail like the real request: %v", err)
	}
}

func TestCloneGetsSizeAndNodeOfSnapshot(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	origin := c.createShare(api, "a", 2*gib)
	snap := c.createSnapshot(api, "a", "s")
	clone, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "clone", SourceSnapshot: snap.GetId()})
	if err != nil {
		t.Fatal(err)
	}
	got, where := clone.GetShare(), clone.GetShare().GetReplicas()[0]
	if got.GetSize() != 2*gib || got.GetSourceSnapshot() != snap.GetId() || where.GetNode() != origin.GetReplicas()[0].GetNode() {
		t.Errorf("clone: %v", got)
	}
	if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "small", Size: gib, SourceSnapshot: snap.GetId()}); !errors.Is(err, cairn.ErrInvalid) ||
		!strings.Contains(err.Error(), "2GiB") {
		t.Errorf("smaller than the snapshot: %v", err)
	}
}

// TestShareCopyHidesTemporarySnapshot checks copying a share in one request: the temporary snapshot
// is hidden from users, and a retry returns the same share.
func TestShareCopyHidesTemporarySnapshot(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	origin := c.createShare(api, "a", 2*gib)
	create := func(name, token string, size int64) (*pb.Share, error) {
		response, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Mutation: &pb.Mutation{Token: token}, Name: name, SourceShare: "a", Size: size})
		return response.GetShare(), err
	}
	first, err := create("copy", "t1", 0)
	if err != nil {
		t.Fatal(err)
	}
	if first.GetSize() != 2*gib || first.GetSourceShare() != origin.GetId() || first.GetSourceSnapshot() != "" || first.GetReplicas()[0].GetNode() != origin.GetReplicas()[0].GetNode() {
		t.Errorf("copy: %v", first)
	}
	for _, token := range []string{"t1", "t2"} {
		if again, err := create("copy", token, 0); err != nil || again.GetId() != first.GetId() {
			t.Errorf("repeated with token %s: %v, %v", token, again, err)
		}
	}
	if _, err := create("small", "", gib); !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), "smaller than a, which has 2GiB") {
		t.Errorf("smaller than its source: %v", err)
	}
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "a"}); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("deleting the source before the copy is complete: %v", err)
	}
	snapshotID := string(c.machine.View().Share(cairn.ShareID(first.GetId())).Source)
	list, err := api.Snapshots().ListSnapshots(ctx, &pb.ListSnapshotsRequest{Project: "*"})
	if _, found := api.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: snapshotID}); err != nil || len(list.GetSnapshots()) > 0 || !errors.Is(found, cairn.ErrNotFound) {
		t.Errorf("the temporary snapshot is visible: %v, %v, %v", list, err, found)
	}
	c.reconcileReplicas() // Take the temporary snapshot.
	c.reconcileReplicas() // Create the copy.
	c.reconcileReplicas() // Delete the temporary snapshot.
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "a"}); err != nil || c.machine.View().Share(cairn.ShareID(first.GetId())).Status != cairn.StatusAvailable {
		t.Errorf("deleting the source after the copy is complete: %v", err)
	}
}

// TestCopyFromSnapshotToAnotherPool checks that a share is copied to another pool if no pool with
// the snapshot accepts it. A retry must return the same share even if placement would now differ.
func TestCopyFromSnapshotToAnotherPool(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	origin := c.createShare(api, "a", 2*gib).GetReplicas()[0]
	snap := c.createSnapshot(api, "a", "s")
	home := origin.GetNode() + "/" + origin.GetPool()
	create := func(name, token string) (*pb.CreateShareResponse, error) {
		return api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Mutation: &pb.Mutation{Token: token}, Name: name, SourceSnapshot: snap.GetId()})
	}
	if clone, err := create("clone", "t1"); err != nil || clone.GetShare().GetReplicas()[0].GetNode() != origin.GetNode() {
		t.Fatalf("clone: %v, %v", clone, err)
	}
	freeze := func(pool string, frozen bool) {
		t.Helper()
		if _, err := api.Pools().FreezePool(ctx, &pb.FreezePoolRequest{Pool: pool, Thaw: !frozen}); err != nil {
			t.Fatal(err)
		}
	}
	freeze(home, true)
	copied, err := create("copy", "t2")
	if err != nil {
		t.Fatal(err)
	}
	share := copied.GetShare()
	row := c.machine.View().Replica(cairn.ReplicaID(share.GetReplicas()[0].GetId()))
	if share.GetReplicas()[0].GetNode() == origin.GetNode() || share.GetStatus() != "creating" || string(row.Want.SourceReplica) != origin.GetId() {
		t.Errorf("copy: %v of %+v", share, row.Want)
	}
	if again, err := create("clone", "t1"); err != nil || again.GetShare().GetName() != "clone" {
		t.Errorf("the clone, repeated: %v, %v", again, err)
	}
	freeze(home, false)
	if again, err := create("copy", "t2"); err != nil || again.GetShare().GetId() != share.GetId() {
		t.Errorf("the copy, repeated: %v, %v", again, err)
	}
	for _, node := range []string{"n1", "n2", "n3"} {
		freeze(node+"/data", true)
	}
	if _, err := create("nowhere", ""); !errors.Is(err, cairn.ErrCapacity) || !strings.Contains(err.Error(), home+": frozen") {
		t.Errorf("no pool accepts the share: %v", err)
	}
}

func TestCreateUserAndJoinToken(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()
	key, csr, err := client.NewKeyAndCSR("ann")
	if err != nil {
		t.Fatal(err)
	}
	response, err := api.Users().CreateUser(ctx, &pb.CreateUserRequest{User: &pb.User{Name: "ann", Role: "member", Project: "p"}, Csr: csr})
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode([]byte(response.GetCertificate()))
	if cert, err := x509.ParseCertificate(block.Bytes); err != nil || cert.URIs[0].String() != "cairn://user/ann" {
		t.Fatalf("certificate: %v, %v", cert, err)
	}
	ann, err := client.Dial(client.Config{
		Addresses: []string{c.nodeByName("n1").address}, CA: []byte(response.GetCa()), Certificate: []byte(response.GetCertificate()), Key: key,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer ann.Close()
	if list, err := ann.Shares().ListShares(ctx, &pb.ListSharesRequest{}); err != nil || len(list.GetShares()) != 0 {
		t.Errorf("the new user: %v, %v", list, err)
	}
	first, err := api.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Mutation: newMutation("t"), Name: "n2"})
	if err != nil || first.GetToken() == "" {
		t.Fatal(first, err)
	}
	again, err := api.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Mutation: newMutation("t"), Name: "n2"})
	if err != nil || again.GetId() != first.GetId() || again.GetExpiresAt() != first.GetExpiresAt() {
		t.Errorf("again: %v, %v", again, err)
	}
	if _, err := api.Nodes().DeleteNodeToken(ctx, &pb.DeleteNodeTokenRequest{Id: first.GetId()}); err != nil {
		t.Error(err)
	}
	if list, err := api.Nodes().ListNodeTokens(ctx, &pb.ListNodeTokensRequest{}); err != nil || len(list.GetTokens()) != 0 {
		t.Errorf("tokens: %v, %v", list, err)
	}
}

func TestDrainStopAndRemoveNode(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	c.mustApply(&fsm.DrainNode{Node: c.nodeByName("n1").id, Draining: true})
	c.mustApply(&fsm.DrainNode{Node: c.nodeByName("n3").id, Draining: true})
	c.createShare(api, "a", gib)
	drained, err := api.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Node: "n2"})
	if err != nil || !drained.GetNode().GetDraining() || len(drained.GetShares()) != 1 || drained.GetShares()[0] != "default/a" {
		t.Errorf("drain: %v, %v", drained, err)
	}
	stop := func(node string) *pb.CheckNodeStopResponse {
		t.Helper()
		response, err := api.Nodes().CheckNodeStop(ctx, &pb.CheckNodeStopRequest{Node: node})
		if err != nil {
			t.Fatal(err)
		}
		return response
	}
	if v := stop("n2"); v.GetOk() || len(v.GetReasons()) != 1 || !strings.Contains(v.GetReasons()[0], "default/a") {
		t.Errorf("stop n2: %v", v)
	}
	if v := stop("n3"); !v.GetOk() {
		t.Errorf("stop n3: %v", v)
	}
	c.mustApply(&fsm.SetNodeState{Node: c.nodeByName("n2").id, State: cairn.NodeDown})
	if v := stop("n3"); v.GetOk() || !strings.Contains(v.GetReasons()[0], "1 of 3 voters") {
		t.Errorf("stop n3 while n2 is down: %v", v)
	}
	for range 2 { // The second call is a retry.
		removed, err := api.Nodes().RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: newMutation("rm"), Node: "n2", Force: true})
		if err != nil {
			t.Fatal(err)
		}
		if n := c.machine.View().NodeByName("n2"); n != nil || len(c.removed) == 0 {
			t.Errorf("n2 still exists; the response was %v", removed)
		}
	}
	if names := c.shareNames(); len(names) != 0 {
		t.Errorf("shares %v should be lost", names)
	}
}

// TestConcurrentQuotaChangesAreIndependent checks that two clients which change different limits of
// a project concurrently do not overwrite each other.
func TestConcurrentQuotaChangesAreIndependent(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()
	const changes = 50
	var group sync.WaitGroup
	for _, set := range []func(n *int64) *pb.SetQuotaRequest{
		func(n *int64) *pb.SetQuotaRequest { return &pb.SetQuotaRequest{Project: "p", Shares: n} },
		func(n *int64) *pb.SetQuotaRequest { return &pb.SetQuotaRequest{Project: "p", Bytes: n} },
	} {
		group.Go(func() {
			for n := int64(1); n <= changes; n++ {
				response, err := api.Quotas().SetQuota(ctx, set(&n))
				if err != nil {
					t.Error(err)
					return
				}
				if requested, limits := set(&n), response.GetQuota().GetLimits(); requested.Shares != nil && limits.GetShares() != n || requested.Bytes != nil && limits.GetBytes() != n {
					t.Errorf("after setting one limit to %d, the limits are %v", n, limits)
				}
			}
		})
	}
	group.Wait()
}

// TestVolumesUseShareQuotaUnlessLimitedSeparately checks that volumes count against the share quota
// unless they have limits of their own.
func TestVolumesUseShareQuotaUnlessLimitedSeparately(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	three, shared, wrong := int64(3), int64(-2), int64(-3)
	set := func(req *pb.SetQuotaRequest) (*pb.Quota, error) {
		req.Project = "p"
		response, err := api.Quotas().SetQuota(t.Context(), req)
		return response.GetQuota(), err
	}
	dry, err := set(&pb.SetQuotaRequest{Mutation: &pb.Mutation{DryRun: true}, Volumes: &three})
	if err != nil || dry.GetVolumeLimits().GetVolumes() != 3 || dry.GetVolumeLimits().Bytes != nil || c.machine.View().Quota("p").Volumes.Volumes != 0 {
		t.Errorf("dry run: %v, %v", dry, err)
	}
	if got, err := set(&pb.SetQuotaRequest{Volumes: &three, VolumeBytes: &three}); err != nil || got.GetVolumeLimits().GetVolumes() != 3 || got.GetLimits().GetShares() != -1 {
		t.Errorf("set: %v, %v", got, err)
	}
	if got, err := set(&pb.SetQuotaRequest{Volumes: &shared}); err != nil || got.GetVolumeLimits().Volumes != nil || got.GetVolumeLimits().GetBytes() != 3 {
		t.Errorf("unset: %v, %v", got, err)
	}
	if _, err := set(&pb.SetQuotaRequest{VolumeSnapshots: &wrong}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("invalid limit: %v", err)
	}
}
