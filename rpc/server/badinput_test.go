package server

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// badRequest is a request that must fail with a one-line error and change nothing.
type badRequest struct {
	call func(context.Context, *client.Client) error
	want error
	text string // substring that the error must contain
}

func createShareCall(req *pb.CreateShareRequest) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().CreateShare(ctx, req)
		return err
	}
}

func resizeShareCall(size int64, shrink bool) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Share: "full", Size: size, Shrink: shrink})
		return err
	}
}

func revertShareCall(share, snap string) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().RevertShare(ctx, &pb.RevertShareRequest{Share: share, Snapshot: snap})
		return err
	}
}

func deleteShareCall(share string) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: share})
		return err
	}
}

func updateShareCall(req *pb.UpdateShareRequest) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().UpdateShare(ctx, req)
		return err
	}
}

func createSnapshotCall(share, name string) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Snapshots().CreateSnapshot(ctx, &pb.CreateSnapshotRequest{Share: share, Name: name})
		return err
	}
}

func allowAccessCall(target *pb.AccessTarget, kind, who, level string) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: target, Kind: kind, Who: who, Level: level})
		return err
	}
}

func manageShareCall(object string, size int64) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Shares().ManageShare(ctx, &pb.ManageShareRequest{Name: "found", Node: "n1", Pool: "data", Object: object, Size: size})
		return err
	}
}

func createTypeCall(t *pb.ShareType) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: t})
		return err
	}
}

func createUserCall(u *pb.User, days int64, csr []byte) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Users().CreateUser(ctx, &pb.CreateUserRequest{User: u, TtlDays: days, Csr: csr})
		return err
	}
}

func createNodeTokenCall(name string, seconds int64) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Name: name, TtlSeconds: seconds})
		return err
	}
}

func setQuotaCall(project string, limit int64) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Quotas().SetQuota(ctx, &pb.SetQuotaRequest{Project: project, Bytes: &limit})
		return err
	}
}

func metadataWithKeys(n int) map[string]string {
	m := map[string]string{}
	for i := range n {
		m[testID(i)] = "x"
	}
	return m
}

// badRequests returns the invalid requests to test, by name. They assume a cluster with a 100 GiB
// pool, a quota for project "small", and these shares: "full" (10 GiB, with snapshots "old" and
// "new"), "bare" (1 GiB), and "busy", which is being extended.
func badRequests(csr []byte) map[string]badRequest {
	long := strings.Repeat("x", 10<<10)
	str := func(s string) *string { return &s }
	full := &pb.AccessTarget{Share: "full"}
	snap := &pb.AccessTarget{Share: "full", Snapshot: "new"}
	return map[string]badRequest{
		"size 0":                       {createShareCall(&pb.CreateShareRequest{Name: "a"}), cairn.ErrInvalid, "more than 0"},
		"size negative":                {createShareCall(&pb.CreateShareRequest{Name: "a", Size: -1}), cairn.ErrInvalid, "more than 0"},
		"size smallest":                {createShareCall(&pb.CreateShareRequest{Name: "a", Size: math.MinInt64}), cairn.ErrInvalid, "more than 0"},
		"size 5 EiB":                   {createShareCall(&pb.CreateShareRequest{Name: "a", Size: 5 << 60}), cairn.ErrInvalid, "largest share"},
		"name empty":                   {createShareCall(&pb.CreateShareRequest{Size: gib}), cairn.ErrInvalid, "must not be empty"},
		"name with slash":              {createShareCall(&pb.CreateShareRequest{Name: "a/b", Size: gib}), cairn.ErrInvalid, "not allowed"},
		"name dots":                    {createShareCall(&pb.CreateShareRequest{Name: "..", Size: gib}), cairn.ErrInvalid, "special meaning"},
		"name with newline":            {createShareCall(&pb.CreateShareRequest{Name: "a\nb", Size: gib}), cairn.ErrInvalid, "not allowed"},
		"name of 10 kB":                {createShareCall(&pb.CreateShareRequest{Name: long, Size: gib}), cairn.ErrInvalid, "at most 255"},
		"name like an ID":              {createShareCall(&pb.CreateShareRequest{Name: testID(1), Size: gib}), cairn.ErrInvalid, "looks like an ID"},
		"description of 10 kB":         {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Description: long}), cairn.ErrInvalid, "at most 1024"},
		"metadata value 10 kB":         {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Metadata: map[string]string{"k": long}}), cairn.ErrInvalid, "at most 1023"},
		"metadata key 10 kB":           {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Metadata: map[string]string{long: "v"}}), cairn.ErrInvalid, "at most 255"},
		"metadata key empty":           {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Metadata: map[string]string{"": "v"}}), cairn.ErrInvalid, "empty"},
		"squash over webdav":           {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Protocol: "webdav", Metadata: map[string]string{"nfs:squash": "all"}}), cairn.ErrNotSupported, "is for shares over nfs"},
		"metadata 129 keys":            {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Metadata: metadataWithKeys(129)}), cairn.ErrInvalid, "at most 128"},
		"project with slash":           {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Project: "a/b"}), cairn.ErrInvalid, "not allowed"},
		"project star":                 {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Project: "*"}), cairn.ErrInvalid, "not allowed"},
		"protocol unknown":             {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Protocol: "afp"}), cairn.ErrInvalid, "webdav or nfs"},
		"protocol that no pool serves": {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Protocol: "nfs"}), cairn.ErrNotSupported, "webdav"},
		"type unknown":                 {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Type: "gold"}), cairn.ErrNotFound, "gold"},
		"zone unknown":                 {createShareCall(&pb.CreateShareRequest{Name: "a", Size: gib, Zone: "mars"}), cairn.ErrNotSupported, "mars"},
		"capacity":                     {createShareCall(&pb.CreateShareRequest{Name: "a", Size: 95 * gib}), cairn.ErrCapacity, "n1/data"},
		"quota":                        {createShareCall(&pb.CreateShareRequest{Name: "a", Size: 2 * gib, Project: "small"}), cairn.ErrQuota, "small"},
		"duplicate, other size":        {createShareCall(&pb.CreateShareRequest{Name: "full", Size: 11 * gib}), cairn.ErrExists, "another size"},
		"duplicate, other type":        {createShareCall(&pb.CreateShareRequest{Name: "full", Size: 10 * gib, Type: "plain"}), cairn.ErrExists, "another type"},
		"duplicate, other metadata": {createShareCall(&pb.CreateShareRequest{Name: "full", Size: 10 * gib, Metadata: map[string]string{"a": "b"}}),
			cairn.ErrExists, "metadata"},
		"source is a name":        {createShareCall(&pb.CreateShareRequest{Name: "a", SourceSnapshot: "new"}), cairn.ErrInvalid, "ID of a snapshot"},
		"two sources":             {createShareCall(&pb.CreateShareRequest{Name: "a", SourceSnapshot: testID(5), SourceShare: "b"}), cairn.ErrInvalid, "both a snapshot and current data"},
		"copy of a missing share": {createShareCall(&pb.CreateShareRequest{Name: "a", SourceShare: "b"}), cairn.ErrNotFound, "b"},
		"source unknown":          {createShareCall(&pb.CreateShareRequest{Name: "a", SourceSnapshot: testID(5)}), cairn.ErrNotFound, testID(5)},
		"token of 129 characters": {createShareCall(&pb.CreateShareRequest{Mutation: &pb.Mutation{Token: strings.Repeat("t", 129)}, Name: "a", Size: gib}), cairn.ErrInvalid, "at most 128"},
		"get without a name": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{})
			return err
		}, cairn.ErrInvalid, "missing"},
		"page token": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Shares().ListShares(ctx, &pb.ListSharesRequest{PageToken: "§"})
			return err
		}, cairn.ErrInvalid, "page token"},
		"objects of an unknown pool": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Pools().ListPoolObjects(ctx, &pb.ListPoolObjectsRequest{Pool: "n1/none"})
			return err
		}, cairn.ErrNotFound, "n1/none"},
		"objects, page token": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Pools().ListPoolObjects(ctx, &pb.ListPoolObjectsRequest{Pool: "n1/data", PageToken: "§"})
			return err
		}, cairn.ErrInvalid, "page token"},
		"page size": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Shares().ListShares(ctx, &pb.ListSharesRequest{PageSize: -1})
			return err
		}, cairn.ErrInvalid, "page size"},
		"delete unknown":           {deleteShareCall("nothing"), cairn.ErrNotFound, "nothing"},
		"delete name of 10 kB":     {deleteShareCall(long), cairn.ErrNotFound, "xxx…"},
		"delete with snapshots":    {deleteShareCall("full"), cairn.ErrInUse, "2 snapshots"},
		"delete while a task runs": {deleteShareCall("busy"), cairn.ErrBusy, "extend"},

		"extend to a smaller size":     {resizeShareCall(9*gib, false), cairn.ErrInvalid, "shrink it"},
		"extend to the same size":      {resizeShareCall(10*gib, false), cairn.ErrInvalid, "larger size"},
		"shrink to a larger size":      {resizeShareCall(11*gib, true), cairn.ErrInvalid, "extend it"},
		"shrink to 0":                  {resizeShareCall(0, true), cairn.ErrInvalid, "more than 0"},
		"extend to 5 EiB":              {resizeShareCall(5<<60, false), cairn.ErrInvalid, "largest share"},
		"extend beyond pool":           {resizeShareCall(200*gib, false), cairn.ErrCapacity, "n1/data"},
		"revert to a missing snapshot": {revertShareCall("full", "none"), cairn.ErrNotFound, "none"},
		"revert without name":          {revertShareCall("full", ""), cairn.ErrInvalid, "missing"},
		"revert while a task runs":     {revertShareCall("busy", "s"), cairn.ErrBusy, "extend"},

		"rename to a name that is taken": {updateShareCall(&pb.UpdateShareRequest{Share: "full", Name: str("bare")}), cairn.ErrExists, "bare"},
		"rename to a path":               {updateShareCall(&pb.UpdateShareRequest{Share: "full", Name: str("../etc")}), cairn.ErrInvalid, "not allowed"},
		"too much metadata":              {updateShareCall(&pb.UpdateShareRequest{Share: "full", SetMetadata: metadataWithKeys(129)}), cairn.ErrInvalid, "at most 128"},

		"snapshot name taken":                         {createSnapshotCall("full", "new"), cairn.ErrExists, "new"},
		"snapshot name is path":                       {createSnapshotCall("full", "a/b"), cairn.ErrInvalid, "not allowed"},
		"snapshot while a task runs":                  {createSnapshotCall("busy", "t"), cairn.ErrBusy, "extend"},
		"snapshot of a type without snapshot support": {createSnapshotCall("unsnappable", "s"), cairn.ErrNotSupported, "plain"},
		"snapshot by name alone": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Snapshot: "new"})
			return err
		}, cairn.ErrInvalid, "share"},

		"invalid CIDR":                        {allowAccessCall(full, "ip", "10.0.0.0/33", "rw"), cairn.ErrInvalid, "CIDR"},
		"CIDR with host bits":                 {allowAccessCall(full, "ip", "10.0.0.7/8", "rw"), cairn.ErrInvalid, "10.0.0.0/8"},
		"client of 10 kB":                     {allowAccessCall(full, "ip", long, "rw"), cairn.ErrInvalid, "xxx…"},
		"client with newline":                 {allowAccessCall(full, "ip", "10.0.0.1\n", "rw"), cairn.ErrInvalid, "CIDR"},
		"access kind":                         {allowAccessCall(full, "host", "a", "rw"), cairn.ErrInvalid, "ip, user, group, domain or cert"},
		"access level":                        {allowAccessCall(full, "ip", "10.0.0.1", "rwx"), cairn.ErrInvalid, "rw or ro"},
		"access for a user name with a slash": {allowAccessCall(full, "user", "a/b", "rw"), cairn.ErrInvalid, "not allowed"},
		"access rw to a snapshot":             {allowAccessCall(snap, "ip", "10.0.0.1", "rw"), cairn.ErrInvalid, "only be read"},
		"access without a target":             {allowAccessCall(nil, "ip", "10.0.0.1", "rw"), cairn.ErrInvalid, "missing"},
		"set with a rule twice": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Access().SetAccess(ctx, &pb.SetAccessRequest{Target: full, Rules: []*pb.AccessRule{
				{Kind: "ip", Who: "10.0.0.1", Level: "rw"}, {Kind: "ip", Who: "10.0.0.1/32", Level: "ro"},
			}})
			return err
		}, cairn.ErrInvalid, "twice"},
		"set 1025 rules": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Access().SetAccess(ctx, &pb.SetAccessRequest{Target: full, Rules: make([]*pb.AccessRule, 1025)})
			return err
		}, cairn.ErrInvalid, "at most 1024"},
		"deny a missing rule": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Access().DenyAccess(ctx, &pb.DenyAccessRequest{Target: full, Kind: "ip", Who: "10.0.0.9"})
			return err
		}, cairn.ErrNotFound, "10.0.0.9"},

		"manage a path":          {manageShareCall("../etc", gib), cairn.ErrInvalid, "plain name"},
		"manage a hidden object": {manageShareCall(".cairn", gib), cairn.ErrInvalid, "plain name"},
		"manage nothing":         {manageShareCall("", gib), cairn.ErrInvalid, "missing"},
		"manage size 0":          {manageShareCall("old-data", 0), cairn.ErrInvalid, "more than 0"},
		"manage beyond the pool": {manageShareCall("old-data", 200*gib), cairn.ErrCapacity, "data"},
		"unmanage with snapshots": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Shares().UnmanageShare(ctx, &pb.UnmanageShareRequest{Share: "full"})
			return err
		}, cairn.ErrInUse, "2 snapshots"},
		"cancel without a running task": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Tasks().CancelTask(ctx, &pb.CancelTaskRequest{Share: "full"})
			return err
		}, cairn.ErrPrecondition, "no task"},

		"type without a name":          {createTypeCall(nil), cairn.ErrInvalid, "must not be empty"},
		"type with an unknown spec":    {createTypeCall(&pb.ShareType{Name: "t", Specs: map[string]string{"colour": "red"}}), cairn.ErrInvalid, "snapshot_support"},
		"type with a bad flag":         {createTypeCall(&pb.ShareType{Name: "t", Specs: map[string]string{"snapshot_support": "maybe"}}), cairn.ErrInvalid, "true or false"},
		"type with a bad value":        {createTypeCall(&pb.ShareType{Name: "t", Specs: map[string]string{"failover": "perhaps"}}), cairn.ErrInvalid, "manual or auto"},
		"type with an unknown format":  {createTypeCall(&pb.ShareType{Name: "t", Format: "tape"}), cairn.ErrInvalid, "files or block"},
		"type exists with other specs": {createTypeCall(&pb.ShareType{Name: "plain", Specs: map[string]string{"driver": "zfs"}}), cairn.ErrExists, "plain"},
		"type in use": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Types().DeleteType(ctx, &pb.DeleteTypeRequest{Name: "plain"})
			return err
		}, cairn.ErrInUse, "plain"},

		"user with a bad role":              {createUserCall(&pb.User{Name: "u", Role: "root"}, 0, csr), cairn.ErrInvalid, "operator"},
		"member without a project":          {createUserCall(&pb.User{Name: "u", Role: "member"}, 0, csr), cairn.ErrInvalid, "needs a project"},
		"admin with a project":              {createUserCall(&pb.User{Name: "u", Role: "admin", Project: "p"}, 0, csr), cairn.ErrInvalid, "all projects"},
		"user without a CSR":                {createUserCall(&pb.User{Name: "u", Role: "reader"}, 0, nil), cairn.ErrInvalid, "signing request"},
		"user for 100 years":                {createUserCall(&pb.User{Name: "u", Role: "reader"}, 36500, csr), cairn.ErrInvalid, "at most 3650"},
		"user with an overflowing lifetime": {createUserCall(&pb.User{Name: "u", Role: "reader"}, math.MaxInt64, csr), cairn.ErrInvalid, "at most 3650"},
		"user for -1 days":                  {createUserCall(&pb.User{Name: "u", Role: "reader"}, -1, csr), cairn.ErrInvalid, "at least 1"},
		"last administrator": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Users().DeleteUser(ctx, &pb.DeleteUserRequest{Name: "admin"})
			return err
		}, cairn.ErrPrecondition, "last administrator"},

		"join token for a name with a slash": {createNodeTokenCall("a/b", 0), cairn.ErrInvalid, "not allowed"},
		"join token for an existing node":    {createNodeTokenCall("n1", 0), cairn.ErrExists, "n1"},
		"token for a week":                   {createNodeTokenCall("n9", 7*86400), cairn.ErrInvalid, "at most 86400"},
		"token for -1 s":                     {createNodeTokenCall("n9", -1), cairn.ErrInvalid, "at least 1"},
		"quota without a project":            {setQuotaCall("", 1), cairn.ErrInvalid, "must not be empty"},
		"quota below unlimited":              {setQuotaCall("p", -2), cairn.ErrInvalid, "-1"},
		"freeze a malformed pool name": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Pools().FreezePool(ctx, &pb.FreezePoolRequest{Pool: "data"})
			return err
		}, cairn.ErrInvalid, "node/pool"},
		"remove a node with shares": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Nodes().RemoveNode(ctx, &pb.RemoveNodeRequest{Node: "n1"})
			return err
		}, cairn.ErrInUse, "default/full"},
		"drain an unknown node": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Node: "n9"})
			return err
		}, cairn.ErrNotFound, "n9"},
		"transfer leadership without voters": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Cluster().TransferLeadership(ctx, &pb.TransferLeadershipRequest{})
			return err
		}, cairn.ErrPrecondition, "no other voter"},
		"why with a malformed resource": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Cluster().Why(ctx, &pb.WhyRequest{Resource: "weather"})
			return err
		}, cairn.ErrInvalid, "share/NAME"},
		"events since an invalid time": {func(ctx context.Context, c *client.Client) error {
			_, err := c.Events().ListEvents(ctx, &pb.ListEventsRequest{Since: "yesterday"})
			return err
		}, cairn.ErrInvalid, "RFC 3339"},
	}
}

func TestBadInputIsRejectedWithOneLineError(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "plain", Format: cairn.FormatFiles}})
	c.mustApply(&fsm.SetQuota{Quota: cairn.Quota{Project: "small", Limits: cairn.Limits{Shares: 1, Bytes: gib, Snapshots: 1, SnapshotBytes: gib}}})
	c.createShare(api, "full", 10*gib)
	c.createSnapshot(api, "full", "old")
	c.createSnapshot(api, "full", "new")
	c.createShare(api, "bare", gib)
	if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "unsnappable", Size: gib, Type: "plain"}); err != nil {
		t.Fatal(err)
	}
	if err := allowAccessCall(&pb.AccessTarget{Share: "bare"}, "ip", "10.0.0.0/8", "rw")(t.Context(), api); err != nil {
		t.Fatal(err)
	}
	c.createShare(api, "busy", gib)
	c.createSnapshot(api, "busy", "s")
	if _, err := api.Shares().ResizeShare(t.Context(), &pb.ResizeShareRequest{Share: "busy", Size: 2 * gib}); err != nil {
		t.Fatal(err)
	}
	_, csr, err := client.NewKeyAndCSR("u")
	if err != nil {
		t.Fatal(err)
	}
	before := c.machine.View().Digest()
	cases := badRequests(csr)
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		t.Run(name, func(t *testing.T) {
			err := cases[name].call(t.Context(), api)
			if !errors.Is(err, cases[name].want) {
				t.Fatalf("got %v, want %v", err, cases[name].want)
			}
			if text := err.Error(); strings.ContainsAny(text, "\n\r") || len(text) > 700 || !strings.Contains(text, cases[name].text) {
				t.Errorf("want one line with %q: %s", cases[name].text, text)
			}
			if now := c.machine.View().Digest(); now != before {
				t.Errorf("the state has changed: digest %x, was %x", now, before)
			}
		})
	}
}
