package takeover_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/takeover"
	"github.com/cairn-storage/cairn/deploy/lab/oldcloud"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// expectSameListings compares what Cairn's OpenStack APIs list with the old cloud.
func (f *fixture) expectSameListings() {
	f.Helper()
	successor := f.newSuccessor()
	delete(f.old.Cinder.Find("volumes", oldcloud.Volume)["metadata"].(map[string]any), "attached_mode")
	for _, list := range []struct {
		path, key string
		old       oldcloud.Listings
		fields    string
	}{
		{"/share/v2/shares/detail?all_tenants=1", "shares", f.old.Manila, "id project_id size share_type_name is_public metadata"},
		{"/share/v2/snapshots/detail?all_tenants=1", "snapshots", f.old.Manila, "id project_id share_id"},
		{"/share/v2/share-access-rules?share_id=" + oldcloud.Share, "access_list", f.old.Manila, "access_to access_type access_level metadata"},
		{"/volume/v3/volumes/detail?all_tenants=1", "volumes", f.old.Cinder, "id os-vol-tenant-attr:tenant_id size bootable metadata volume_image_metadata"},
		{"/volume/v3/snapshots/detail?all_tenants=1", "snapshots", f.old.Cinder, "id volume_id metadata"},
	} {
		var now oldcloud.Listings
		f.must(json.Unmarshal([]byte(successor.Get(f.T, list.path)), &now))
		fields := strings.Fields(list.fields + " name description status")
		selectFields := func(items []oldcloud.Item) map[any][]any {
			rows := map[any][]any{}
			for _, item := range items {
				for _, field := range fields {
					rows[item[fields[0]]] = append(rows[item[fields[0]]], item[field])
				}
			}
			return rows
		}
		if got, want := selectFields(now[list.key]), selectFields(list.old[list.key]); !reflect.DeepEqual(got, want) {
			f.Errorf("%s: %v\n got %v\nwant %v", list.path, fields, got, want)
		}
	}
	if projects := successor.Get(f.T, "/identity/v3/projects/"+oldcloud.ShareProject); !strings.Contains(projects, "web shop") {
		f.Errorf("project: %s", projects)
	}
}

func (f *fixture) expectReport(report, text string, n int) {
	f.Helper()
	if strings.Count(report, text) != n {
		f.Errorf("want %d times %q in:\n%s", n, text, report)
	}
}

func TestTakeoverRetainsWhatClientsSee(t *testing.T) {
	f := newFixture(t)
	before := f.describe()
	f.expectReport(f.mustRun("manila", takeover.Options{DryRun: true})+f.mustRun("cinder", takeover.Options{DryRun: true}), "would be taken over", 5)
	if after := f.describe(); after != before {
		t.Fatalf("after the dry run:\n%s\nbefore:\n%s", after, before)
	}
	f.expectReport(f.mustRun("manila", takeover.Options{})+f.mustRun("cinder", takeover.Options{}), ": taken over in", 5)
	f.expectSameListings()
	f.expectReport(f.runTool("zfs list -Hp -r -t filesystem -o quota tank"), "0\n", 3)

	// The snapshots have their old order.
	_, err := f.api.Shares().RevertShare(t.Context(), &pb.RevertShareRequest{
		Mutation: &pb.Mutation{DryRun: true}, Share: oldcloud.Volume, Snapshot: oldcloud.NewerVolumeSnapshot, NewestOnly: true,
	})
	f.must(err)

	// Another run does not undo what users have done since.
	target := &pb.AccessTarget{Share: oldcloud.Share}
	_, err = f.api.Access().SetAccess(t.Context(), &pb.SetAccessRequest{Target: target})
	f.must(err)
	f.expectReport(f.mustRun("manila", takeover.Options{}), "was taken over earlier", 2)
	rules, err := f.api.Access().ListAccess(t.Context(), &pb.ListAccessRequest{Target: target})
	f.must(err)
	for _, rule := range rules.GetRules() {
		if !strings.Contains(rule.GetState(), "deny") {
			t.Errorf("the revoked rule for %s is %s", rule.GetWho(), rule.GetState())
		}
	}
}

// dyingAPI loses the response to every change, as if the command were killed at that moment.
type dyingAPI struct {
	pb.ShareServiceClient
	pb.SnapshotServiceClient
	pb.AccessServiceClient
	allowed map[string]bool
}

func die[R any](_ R, err error) (none R, _ error) {
	return none, errors.Join(err, cairn.ErrUnknownOutcome)
}

func (d dyingAPI) ManageShare(ctx context.Context, r *pb.ManageShareRequest, _ ...grpc.CallOption) (*pb.ManageShareResponse, error) {
	if r.GetMutation().GetDryRun() {
		return d.ShareServiceClient.ManageShare(ctx, r)
	}
	return die(d.ShareServiceClient.ManageShare(ctx, r))
}

func (d dyingAPI) UpdateShare(ctx context.Context, r *pb.UpdateShareRequest, _ ...grpc.CallOption) (*pb.UpdateShareResponse, error) {
	return die(d.ShareServiceClient.UpdateShare(ctx, r))
}

func (d dyingAPI) ManageSnapshot(ctx context.Context, r *pb.ManageSnapshotRequest, _ ...grpc.CallOption) (*pb.ManageSnapshotResponse, error) {
	return die(d.SnapshotServiceClient.ManageSnapshot(ctx, r))
}

func (d dyingAPI) AllowAccess(ctx context.Context, r *pb.AllowAccessRequest, _ ...grpc.CallOption) (*pb.AllowAccessResponse, error) {
	if d.allowed[r.GetWho()] { // The next run sends all rules again.
		return d.AccessServiceClient.AllowAccess(ctx, r)
	}
	d.allowed[r.GetWho()] = true
	return die(d.AccessServiceClient.AllowAccess(ctx, r))
}

func TestTakeoverResumesAfterEveryChange(t *testing.T) {
	f := newFixture(t)
	dying := dyingAPI{f.cluster.Shares, f.cluster.Snapshots, f.cluster.Access, map[string]bool{}}
	f.cluster.Shares, f.cluster.Snapshots, f.cluster.Access = dying, dying, dying
	// Each resource has two changes, and one for each rule and snapshot. Snapshots add another.
	for service, changes := range map[string]int{"manila": 9, "cinder": 9} {
		for n := range changes {
			if report, err := f.run(service, takeover.Options{}); !errors.Is(err, cairn.ErrUnknownOutcome) {
				t.Fatalf("%s, run %d: %v\n%s", service, n, err, report)
			}
		}
		f.expectReport(f.mustRun(service, takeover.Options{}), ": taken over in", 0)
	}
	f.expectReport(f.mustRun("manila", takeover.Options{}), "old name: "+oldcloud.Dataset+"\n", 1)
	f.expectReport(f.mustRun("cinder", takeover.Options{}), "old name: "+oldcloud.CloneName+"\n", 1)
	f.expectSameListings()
}

func TestProblemsLeaveTheResourceUntouched(t *testing.T) {
	f := newFixture(t)
	_, err := f.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "bare", Format: "block"}})
	f.must(err)
	set := func(key, id, field string, value any) func(oldcloud.Listings) {
		return func(l oldcloud.Listings) { l.Find(key, id)[field] = value }
	}
	volume := func(field string, value any) func(oldcloud.Listings) {
		return set("volumes", oldcloud.Volume, field, value)
	}
	share := func(field string, value any) func(oldcloud.Listings) {
		return set("shares", oldcloud.Share, field, value)
	}
	rule := func(field string, value any) func(oldcloud.Listings) {
		return func(l oldcloud.Listings) { l["access_list"][0][field] = value }
	}
	for _, tc := range []struct {
		name, service string
		edit          func(oldcloud.Listings)
		want          string
	}{
		{"attached", "cinder", volume("attachments", []any{oldcloud.Item{}}), "is attached"},
		{"encrypted", "cinder", volume("encrypted", true), "is encrypted"},
		{"error", "cinder", volume("status", "error"), `has the status "error"`},
		{"migrating volume", "cinder", volume("migration_status", "migrating"), "is being migrated"},
		{"group", "cinder", volume("group_id", "g"), "--dissolve-groups"},
		{"other size", "cinder", volume("size", 2), "has 2GiB, but object"},
		{"missing", "cinder", volume("os-vol-mig-status-attr:name_id", oldcloud.Share), "has no unmanaged object"},
		{"thick with snapshots", "cinder", volume("os-vol-host-attr:host", oldcloud.ThickHost), "pool n1/thick cannot take over"},
		{"unknown type", "cinder", volume("volume_type", "gold"), "cairn type create gold --format block --spec snapshot_support=true"},
		{"type may be private", "cinder", volume("volume_type", "gold"), "--private --allow " + oldcloud.VolumeProject},
		{"type name for a shell", "cinder", volume("volume_type", "a; b"), "--spec snapshot_support=true && cairn type set NAME --display-name 'a; b'"},
		{"type without snapshots", "cinder", volume("volume_type", "bare"), "lacks snapshot_support"},
		{"multiattach", "cinder", volume("multiattach", true), "lacks multiattach"},
		{"invalid project", "cinder", volume("os-vol-tenant-attr:tenant_id", "*"), "project"},
		{"busy snapshot", "cinder", set("snapshots", oldcloud.OlderVolumeSnapshot, "status", "deleting"), `has the status "deleting"`},
		{"missing snapshot", "cinder", set("snapshots", oldcloud.OlderVolumeSnapshot, "id", oldcloud.Share), "has no unmanaged object"},
		{"snapshot over a limit", "cinder", set("snapshots", oldcloud.OlderVolumeSnapshot, "description", strings.Repeat("x", 2000)), "description"},
		{"recycle bin", "manila", share("is_soft_deleted", true), "recycle bin"},
		{"other protocol", "manila", share("share_proto", "CIFS"), "not a share of the ZFS driver"},
		{"migrating share", "manila", share("task_state", "migration_driver_phase1_done"), "is being migrated"},
		{"pool too small", "manila", share("size", 100), "over_subscription_percent"},
		{"replicas", "manila", func(l oldcloud.Listings) {
			l["share_instances"] = append(l["share_instances"], l["share_instances"][0])
		}, "has 2 instances"},
		{"failed rule", "manila", rule("state", "error"), `in the state "error"`},
		{"user rule", "manila", rule("access_type", "user"), "not for an address"},
		{"conflicting rules", "manila", rule("access_to", "127.0.0.0/8"), "different levels"},
	} {
		f.old = newStoppedCloud(t)
		listings, key, id := f.old.Cinder, "volumes", oldcloud.Volume
		if tc.service == "manila" {
			listings, key, id = f.old.Manila, "shares", oldcloud.Share
		}
		tc.edit(listings)
		listings[key] = listings[key][:1]
		host := fmt.Sprint(listings[key][0][map[string]string{"volumes": "os-vol-host-attr:host", "shares": "host"}[key]])
		pool := map[string]string{oldcloud.ThinHost: "n1/thin", oldcloud.ThickHost: "n1/thick", oldcloud.ManilaHost: "n1/tank"}[host]
		before := f.describe()
		for _, dryRun := range []bool{true, false} {
			report, err := f.run(tc.service, takeover.Options{DryRun: dryRun, Hosts: map[string]string{host: pool}})
			_, problem, _ := strings.Cut(report, "NOT TAKEN OVER")
			if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(report, id) || !strings.Contains(problem, tc.want) || f.describe() != before {
				t.Fatalf("%s, dry run %t: %v\n%swant %q, and no change", tc.name, dryRun, err, report, tc.want)
			}
		}
	}
}

func TestQuotasCountEarlierResourcesAndSnapshots(t *testing.T) {
	f := newFixture(t)
	// The volume with its two snapshots needs 3 GiB, and the clone another.
	for limit, rejected := range map[int64]string{2 * gib: oldcloud.Volume, 3 * gib: oldcloud.Clone} {
		_, err := f.api.Quotas().SetLimits(t.Context(), &pb.SetLimitsRequest{
			Project: oldcloud.VolumeProject, Limits: []*pb.Limit{{Resource: string(cairn.QuotaVolumeTotalSize), Limit: limit}},
		})
		f.must(err)
		report, _ := f.run("cinder", takeover.Options{DryRun: true})
		for line := range strings.Lines(report) {
			if strings.Contains(line, "of the quota volume-total-size") != strings.HasPrefix(line, "volume "+rejected) {
				t.Errorf("limit %d: %s", limit, line)
			}
		}
		f.expectReport(report, "would be taken over", 2)
	}
}

func TestDatasetInUseIsReturnedAndTakenOverLater(t *testing.T) {
	f := newFixture(t)
	release, err := f.zfs.Occupy("tank/" + oldcloud.Dataset)
	f.must(err)
	report, err := f.run("manila", takeover.Options{})
	if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(f.describe(), oldcloud.Dataset) {
		t.Fatalf("%v\n%s", err, report)
	}
	f.expectReport(report, "NOT TAKEN OVER", 1)
	f.expectReport(f.runTool("zfs list -Hp -o quota tank/"+oldcloud.Dataset), "1073741824", 1)
	release()
	f.expectReport(f.mustRun("manila", takeover.Options{}), ": taken over in", 1)
}

func TestRevertToSnapshotFromBeforeAnExtension(t *testing.T) {
	f := newFixture(t)
	f.runTool("lvextend -L 2147483648b vg/volume-" + oldcloud.Volume)
	f.old.Cinder.Find("volumes", oldcloud.Volume)["size"] = 2
	f.mustRun("cinder", takeover.Options{})
	f.wait(f.api.Shares().RevertShare(t.Context(), &pb.RevertShareRequest{Share: oldcloud.Volume, Snapshot: oldcloud.NewerVolumeSnapshot}))
	response, err := f.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: oldcloud.Volume})
	f.must(err)
	if volume := response.GetShare(); volume.GetSize() != 2*gib || volume.GetFault() != nil || !volume.GetReplicas()[0].GetSettled() {
		t.Errorf("after the revert: %v", volume)
	}
}

func (f *fixture) wait(response proto.Message, err error) {
	f.Helper()
	f.must(err)
	ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
	defer cancel()
	_, err = f.api.WaitFor(ctx, nil, response, nil)
	f.must(err)
}

func TestUnmanagingRestoresCindersNames(t *testing.T) {
	f := newFixture(t)
	f.mustRun("cinder", takeover.Options{})
	for _, id := range []string{oldcloud.OlderVolumeSnapshot, oldcloud.NewerVolumeSnapshot} {
		f.wait(f.api.Snapshots().UnmanageSnapshot(t.Context(), &pb.UnmanageSnapshotRequest{Snapshot: id}))
	}
	f.wait(f.api.Shares().UnmanageShare(t.Context(), &pb.UnmanageShareRequest{Share: oldcloud.Volume, Object: "volume-" + oldcloud.Volume}))
	objects := f.describe()
	f.expectReport(objects, "_snapshot-", 2)
	f.expectReport(objects, "volume-"+oldcloud.Volume, 1)
}

func TestMissingZFSSnapshotIsReported(t *testing.T) {
	f := newFixture(t)
	f.runTool("zfs destroy tank/" + oldcloud.Dataset + "@" + oldcloud.OlderTag)
	for range 2 {
		report, err := f.run("manila", takeover.Options{})
		f.expectReport(report, "INCOMPLETE, old name: "+oldcloud.Dataset+": snapshot "+oldcloud.OlderShareSnapshot, 1)
		if !errors.Is(err, cairn.ErrPrecondition) {
			t.Error(err)
		}
	}
	_, err := f.api.Snapshots().GetSnapshot(t.Context(), &pb.GetSnapshotRequest{Snapshot: oldcloud.NewerShareSnapshot})
	f.must(err)
}

func TestRunIsRejectedAsAWhole(t *testing.T) {
	f := newFixture(t)
	before := f.describe()
	for _, tc := range []struct {
		name, service, failing string
		options                takeover.Options
		want                   string
	}{
		{name: "running Manila", service: "manila", want: "back end ref@alpha: is running"},
		{name: "running Cinder", service: "cinder", want: "back end ref@fake: is running"},
		{name: "dry run", service: "cinder", options: takeover.Options{DryRun: true}, want: "back end ref@fake: is running"},
		{name: "no pool", service: "cinder", options: takeover.Options{Hosts: map[string]string{}}, want: "the hosts are ref@fake#fake, ref@fake#thick"},
		{name: "unknown host", service: "cinder", options: takeover.Options{Hosts: map[string]string{"x": "n1/thin"}}, want: "host x: has no volumes"},
		{name: "catalog points to Cairn", service: "cinder", options: takeover.Options{Hosts: map[string]string{"x": "n1/thin"}}, want: "--endpoint"},
		{name: "snapshots of volumes fail", service: "cinder", failing: "snapshots/detail", want: "HTTP 500"},
		{name: "rules fail", service: "manila", failing: "share-access-rules", want: "HTTP 500"},
		{name: "instances fail", service: "manila", failing: "snapshot-instances", want: "HTTP 500"},
		{name: "services fail", service: "manila", failing: "services", want: "HTTP 500"},
	} {
		f.old = oldcloud.New(t)
		f.old.Failing = tc.failing
		if _, err := f.run(tc.service, tc.options); err == nil || !strings.Contains(err.Error(), tc.want) || f.describe() != before {
			t.Fatalf("%s: %v, want %q and no change", tc.name, err, tc.want)
		}
	}
}

func TestCredentialsComeFromCloudsYAML(t *testing.T) {
	old := oldcloud.New(t)
	env, file := old.Env(), filepath.Join(t.TempDir(), "clouds.yaml")
	text := fmt.Sprintf("clouds: {old: {auth: {auth_url: %q, username: admin, project_name: admin, domain_name: Default}}}", env["OS_AUTH_URL"])
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("OS_CLIENT_CONFIG_FILE", file)
	env = map[string]string{"OS_CLOUD": "old", "OS_PASSWORD": env["OS_PASSWORD"]}
	cloud := cloudOf(maps.Clone(env))
	cloud.Endpoint = old.URL + "/volume/v3/other-project"
	if source, err := takeover.ReadCinder(t.Context(), cloud); err != nil || len(source.Resources) != 3 {
		t.Errorf("%+v, %v", source, err)
	}
	env["OS_PASSWORD"] = "wrong"
	if _, err := takeover.ReadCinder(t.Context(), cloudOf(env)); err == nil || !strings.Contains(err.Error(), "401") {
		t.Errorf("with a wrong password: %v", err)
	}
}
