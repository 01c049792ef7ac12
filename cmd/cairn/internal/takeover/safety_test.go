package takeover_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/takeover"
	"github.com/cairn-storage/cairn/deploy/lab/oldcloud"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// onlyThick selects the host whose only volume is oldcloud.ThickVolume.
func onlyThick(prefixes ...string) takeover.Options {
	return takeover.Options{Hosts: takeover.Hosts{oldcloud.ThickHost: "n1/thick"}, Prefixes: prefixes}
}

func TestLeftoverCopyIsNotTheData(t *testing.T) {
	f := newFixture(t)
	const id = oldcloud.ThickVolume
	name := "volume-" + id
	for _, leftover := range []string{"backup-of-" + id + ".old", "volume-" + id + ".old", "copy-of-volume-" + id, "disk-" + id} {
		f.runTool("lvrename vg " + name + " " + leftover)
		name = leftover
		report, _ := f.run("cinder", onlyThick())
		f.expectReport(report, "NOT TAKEN OVER: pool n1/thick has only "+leftover, 1)
	}
	f.expectReport(f.mustRun("cinder", onlyThick("disk-")), "old name: disk-"+id, 1)
}

func TestForgedOldNameIsNotPrinted(t *testing.T) {
	f := newFixture(t)
	f.mustRun("cinder", onlyThick())
	for _, name := range []string{oldcloud.CloneName, "$(id)" + oldcloud.ThickVolume} {
		_, err := f.api.Shares().UpdateShare(t.Context(), &pb.UpdateShareRequest{Share: oldcloud.ThickVolume, SetAnnotations: map[string]string{"openstack/takeover-object": name}})
		f.must(err)
		f.expectReport(f.mustRun("cinder", onlyThick()), "old name", 0)
	}
}

func TestChangeAfterTheListingLeavesTheResourceUntouched(t *testing.T) {
	f := newFixture(t)
	set := func(field, value string) func() {
		return func() { f.old.Cinder.Find("volumes", oldcloud.ThickVolume)[field] = value }
	}
	for _, tc := range []struct {
		name   string
		change func()
		want   string
	}{
		{"reserved", set("status", "reserved"), "NOT TAKEN OVER: is attached"},
		{"offered", set("status", "awaiting-transfer"), `NOT TAKEN OVER: got the status "awaiting-transfer"`},
		{"transferred", set("os-vol-tenant-attr:tenant_id", "other"), "NOT TAKEN OVER: was changed"},
		{"deleted", func() { f.old.Cinder["volumes"] = nil }, "NOT TAKEN OVER: was deleted"},
		{"API fails", func() { f.old.Failing = oldcloud.ThickVolume }, "HTTP 500 Internal Server Error; repeat the command"},
	} {
		f.old, f.afterListing = newStoppedCloud(t), tc.change
		report, err := f.run("cinder", onlyThick())
		_, getErr := f.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: oldcloud.ThickVolume})
		if !strings.Contains(fmt.Sprint(report, err), tc.want) || !errors.Is(getErr, cairn.ErrNotFound) {
			t.Fatalf("%s: %s%v\nwant %q; the volume in Cairn: %v", tc.name, report, err, tc.want, getErr)
		}
	}
	f.afterListing = func() { f.old.Manila.Find("shares", oldcloud.Share)["is_soft_deleted"] = true }
	report, _ := f.run("manila", takeover.Options{})
	f.expectReport(report, "NOT TAKEN OVER: is in Manila's recycle bin", 1)
}

func TestFailingAdoptionNamesItsCause(t *testing.T) {
	f := newFixture(t)
	f.failsRenames.Store(true)
	// The wait times out as soon as the task has reported a fault twice.
	f.cluster.WaitFor = func(ctx context.Context, request, response proto.Message, progress func(*pb.Task)) (*pb.Task, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		task, _ := f.api.WaitFor(ctx, request, response, func(task *pb.Task) {
			if progress(task); task.GetFault() != nil {
				progress(task)
				cancel()
			}
		})
		return task, cairn.ErrTimeout
	}
	_, err := f.run("cinder", onlyThick())
	f.expectReport(f.notes, "metadata is read-only", 1)
	for _, want := range []string{"metadata is read-only", "cairn why volume/" + oldcloud.ThickVolume, "old name: volume-" + oldcloud.ThickVolume} {
		f.expectReport(fmt.Sprint(err), want, 1)
	}
	_, err = f.api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "volume/" + oldcloud.ThickVolume})
	f.must(err)
}

func TestUnlistedBackendGetsAWarning(t *testing.T) {
	f := newFixture(t)
	const warning = "could not check that back end ref@fake is stopped"
	f.mustRun("cinder", takeover.Options{DryRun: true})
	f.expectReport(f.notes, warning, 0)
	f.old.Cinder["services"] = f.old.Cinder["services"][:1]
	f.mustRun("cinder", takeover.Options{DryRun: true})
	f.expectReport(f.notes, warning, 1)
}

func TestHostHasOnePool(t *testing.T) {
	var hosts takeover.Hosts
	for _, tc := range []struct {
		text    string
		isValid bool
	}{{"a=n1/x", true}, {"b=n1/x", true}, {"a=n1/y", false}, {"c", false}, {"c=", false}, {"=n1/x", false}} {
		if err := hosts.Set(tc.text); (err == nil) != tc.isValid || hosts["a"] != "n1/x" {
			t.Errorf("%s: %v, %v", tc.text, err, hosts)
		}
	}
}

func TestErrorsOfTheOldAPINameTheirCause(t *testing.T) {
	const advice = "; the command needs valid credentials of an OpenStack administrator"
	hangsUp := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer hangsUp.Close()
	for _, tc := range []struct {
		name, failing  string
		status         int
		endpoint, want string
	}{
		{name: "versions", failing: "/volume/v3/", status: 503, want: ": HTTP 503 Service Unavailable"},
		{name: "member", failing: "os-services", status: 403, want: "/os-services: HTTP 403 Forbidden" + advice},
		{name: "rejected token", failing: "volumes/detail", status: 401, want: "/volumes/detail: HTTP 401 Unauthorized" + advice},
		{name: "network", endpoint: hangsUp.URL + "/v3", want: "/v3: EOF"},
	} {
		old := oldcloud.New(t)
		old.Failing, old.FailingStatus = tc.failing, tc.status
		cloud := cloudOf(old.Env())
		cloud.Endpoint = tc.endpoint
		if _, err := takeover.ReadCinder(t.Context(), cloud); !strings.HasSuffix(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: %v, want it to end with %q", tc.name, err, tc.want)
		}
	}
}

func TestAttachedVolumeOnAnotherHostStopsTakeover(t *testing.T) {
	f := newFixture(t)
	f.old.Cinder.Find("volumes", oldcloud.Volume)["attachments"] = []any{oldcloud.Item{}}
	before, options := f.describe(), onlyThick()
	if _, err := f.run("cinder", options); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), oldcloud.Volume) || f.describe() != before {
		t.Fatalf("got %v, want an error that names the volume, and no change", err)
	}
	options.LeaveAttached = true
	if f.expectReport(f.mustRun("cinder", options), ": taken over in", 1); !strings.Contains(f.notes, "their instances lose them") {
		t.Errorf("the notes have no warning:\n%s", f.notes)
	}
}
