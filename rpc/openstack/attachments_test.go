package openstack_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	attachmentsPath = "/volume/v3/attachments"
	instanceA       = "00000000-0000-4000-8000-00000000000a"
	instanceB       = "00000000-0000-4000-8000-00000000000b"
)

// testVolume is a volume, with the calls that Nova makes for it.
type testVolume struct {
	*session
	id, path string
}

func (s *session) newTestVolume(t *testing.T, fields string) testVolume {
	t.Helper()
	c := *s.cloud
	c.t = t
	s = &session{&c, s.token}
	id := s.expect(202, "POST /volume/v3/volumes", `{"volume": {`+fields+`"size": 1}}`).get("volume.id")
	v := testVolume{s, id, "/volume/v3/volumes/" + id}
	s.awaitField(v.path, "volume.status", "available")
	return v
}

func (v testVolume) reservation(instance, fields string) string {
	return fmt.Sprintf(`{"attachment": {%s"volume_uuid": %q, "instance_uuid": %q}}`, fields, v.id, instance)
}

// reserve returns the path of a new attachment.
func (v testVolume) reserve(instance string) string {
	v.t.Helper()
	return attachmentsPath + "/" + v.expect(200, "POST "+attachmentsPath, v.reservation(instance, `"connector": null, `)).get("attachment.id")
}

func (v testVolume) connect(status int, attachment, host string) response {
	v.t.Helper()
	return v.expect(status, "PUT "+attachment, fmt.Sprintf(`{"attachment": {"connector": {"host": %q, "mountpoint": "/dev/vdb", "multipath": false}}}`, host))
}

func (v testVolume) attach(instance, host string) string {
	v.t.Helper()
	attachment := v.reserve(instance)
	v.connect(200, attachment, host)
	v.expect(204, "POST "+attachment+"/action", `{"os-complete": null}`)
	return attachment
}

func (v testVolume) act(status int, action, arguments string) response {
	v.t.Helper()
	return v.expect(status, "POST "+v.path+"/action", fmt.Sprintf(`{%q: %s}`, action, arguments))
}

// check compares the displayed status, and the hosts that really have access, without waiting.
func (v testVolume) check(status string, hosts ...string) {
	v.t.Helper()
	list, err := v.api.Volumes().ListAttachments(v.t.Context(), &pb.ListAttachmentsRequest{Volume: v.id})
	v.must(err)
	var got []string
	for _, a := range list.GetAttachments() {
		got = append(got, strings.TrimSuffix(a.GetHost()+" "+a.GetLevel()+" "+a.GetState(), " active"))
	}
	if shown := v.expect(200, "GET "+v.path, "").get("volume.status"); shown != status || !slices.Equal(got, hosts) {
		v.t.Fatalf("the volume is %s with the hosts %q, want %s with %q", shown, got, status, hosts)
	}
}

func TestVolumeAttachments(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	web, other := c.member("web"), c.member("other")
	c.admin.expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}}`)
	const multiattach = `"volume_type": "shared", `

	for name, test := range map[string]struct {
		fields string
		run    func(v testVolume)
	}{
		"attach and detach": {"", func(v testVolume) {
			a := v.reserve(instanceA)
			v.check("reserved")
			v.expect(400, "DELETE "+v.path, "")
			v.expect(400, "POST "+attachmentsPath, v.reservation(instanceB, ""))
			if got := v.connect(200, a, "h1"); got.get("attachment.connection_info.driver_volume_type") != "nbd" || got.get("attachment.connection_info.export_name") == "" {
				v.t.Errorf("the connection is incomplete: %s", got.body)
			}
			v.check("attaching", "h1 rw")
			v.expect(204, "POST "+a+"/action", `{"os-complete": null}`)
			v.check("in-use", "h1 rw")
			if got := v.expect(200, "GET "+v.path, ""); got.get("volume.attachments.0.server_id") != instanceA || got.get("volume.attachments.0.device") != "/dev/vdb" {
				v.t.Errorf("the volume lacks its attachment: %s", got.body)
			}
			other.expect(404, "GET "+a, "")
			other.expect(404, "DELETE "+a, "")
			c.admin.expect(400, "DELETE "+v.path+"?force=true", "")
			c.admin.expect(400, "POST "+v.path+"/action", `{"os-reset_status": {"status": "available", "attach_status": "detached"}}`)
			v.act(202, "os-begin_detaching", "null")
			v.check("detaching", "h1 rw")
			v.act(202, "os-roll_detaching", "null")
			v.check("in-use", "h1 rw")
			v.act(202, "os-begin_detaching", "null")
			v.expect(200, "DELETE "+a, "")
			v.check("available")
			v.expect(404, "DELETE "+a, "")
		}},
		"live migration": {"", func(v testVolume) {
			source := v.attach(instanceA, "h1")
			v.attach(instanceA, "h2")
			v.check("in-use", "h1 rw", "h2 rw")
			v.expect(400, "POST "+attachmentsPath, v.reservation(instanceB, ""))
			v.expect(200, "DELETE "+source, "")
			v.check("in-use", "h2 rw")
		}},
		"shelve": {"", func(v testVolume) {
			old, next := v.attach(instanceA, "h1"), v.reserve(instanceA)
			v.expect(200, "DELETE "+old, "")
			v.check("reserved")
			v.expect(400, "POST "+attachmentsPath, v.reservation(instanceB, ""))
			v.connect(200, next, "h2")
			v.connect(400, next, "h3")
			v.check("attaching", "h2 rw")
		}},
		"two instances on one host": {multiattach, func(v testVolume) {
			a, b := v.attach(instanceA, "h1"), v.attach(instanceB, "h1")
			v.expect(400, "POST "+attachmentsPath, v.reservation(instanceB, `"mode": "ro", "connector": {"host": "h1"}, `))
			v.expect(200, "DELETE "+a, "")
			v.check("in-use", "h1 rw")
			v.expect(200, "DELETE "+b, "")
			v.check("available")
		}},
		"concurrent deletions on one host": {multiattach, func(v testVolume) {
			var all sync.WaitGroup
			for _, a := range []string{v.attach(instanceA, "h1"), v.attach(instanceB, "h1")} {
				all.Go(func() { v.do("DELETE "+a, "") })
			}
			all.Wait()
			v.check("available")
		}},
		"concurrent reservations": {"", func(v testVolume) {
			var all sync.WaitGroup
			for i := range 8 {
				all.Go(func() { v.do("POST "+attachmentsPath, v.reservation(fmt.Sprint(instanceA[:35], i), "")) })
			}
			all.Wait()
			if got := v.expect(200, "GET "+attachmentsPath+"?volume_id="+v.id, ""); got.get("attachments.#") != "1" {
				v.t.Errorf("want one attachment, got %s", got.body)
			}
		}},
		"read-only flag": {"", func(v testVolume) {
			v.act(202, "os-update_readonly_flag", `{"readonly": true}`)
			v.attach(instanceA, "h1")
			v.check("in-use", "h1 ro")
			v.act(400, "os-update_readonly_flag", `{"readonly": false}`)
		}},
		"extend while attached": {"", func(v testVolume) {
			v.attach(instanceA, "h1")
			v.expect(400, "POST "+v.path+"/action", `{"os-extend": {"new_size": 2}}`, "Openstack-Api-Version: volume 3.41")
			v.act(202, "os-extend", `{"new_size": 2}`)
			v.awaitField(v.path, "volume.status", "in-use")
			v.awaitField(v.path, "volume.size", "2")
		}},
		"attached through Cairn's API": {"", func(v testVolume) {
			native, err := v.api.Volumes().AttachVolume(v.t.Context(), &pb.AttachVolumeRequest{Volume: v.id, Host: "h1"})
			v.must(err)
			v.awaitField(v.path, "volume.status", "in-use")
			v.expect(400, "POST "+attachmentsPath, v.reservation(instanceA, ""))
			v.expect(200, "DELETE "+attachmentsPath+"/"+native.GetAttachment().GetId(), "")
			v.check("available")
		}},
		"rejected connection": {"", func(v testVolume) {
			v.attach(instanceA, "h1")
			next := attachmentsPath + "/" + v.expect(200, "POST "+attachmentsPath, v.reservation(instanceA, `"mode": "ro", `)).get("attachment.id")
			v.connect(400, next, "h1")
			v.awaitField(next, "attachment.status", "reserved")
		}},
		"reservation binds Cairn's API": {"", func(v testVolume) {
			v.reserve(instanceA)
			_, err := v.api.Shares().DeleteShare(v.t.Context(), &pb.DeleteShareRequest{Share: v.id})
			if cause, _ := cairn.CauseOf(err); cause != cairn.CauseReserved {
				v.t.Errorf("got %v, want a rejection for the reservation", err)
			}
			c.admin.expect(202, "DELETE "+v.path+"?force=true", "")
			v.awaitGone(v.path)
		}},
		"reserved through Cairn's API": {"", func(v testVolume) {
			v.putDocument(&pb.Document{Kind: "note", Owner: v.id, ReservedFor: new("vm")})
			v.check("reserved")
		}},
		"read-only through Cairn's API": {"", func(v testVolume) {
			_, err := v.api.Shares().UpdateShare(v.t.Context(), &pb.UpdateShareRequest{Share: v.id, ReadOnly: new(true)})
			v.must(err)
			v.awaitField(v.path, "volume.metadata.readonly", "True")
			v.act(202, "os-update_readonly_flag", `{"readonly": false}`)
			v.awaitField(v.path, "volume.metadata.readonly", "False")
		}},
		"reset accepts incomplete data": {"", func(v testVolume) {
			started, err := v.api.Volumes().ReimageVolume(v.t.Context(), &pb.ReimageVolumeRequest{Volume: v.id})
			v.must(err)
			_, err = v.api.Volumes().RenewLease(v.t.Context(), &pb.RenewLeaseRequest{Id: started.GetTask().GetId(), Failure: "EIO"})
			v.must(err)
			v.awaitField(v.path, "volume.status", "error")
			c.admin.expect(202, "POST "+v.path+"/action", `{"os-reset_status": {"status": "available"}}`)
			v.attach(instanceA, "h1")
		}},
		"detached through Cairn's API": {"", func(v testVolume) {
			a := v.attach(instanceA, "h1")
			_, err := v.api.Volumes().DetachVolume(v.t.Context(), &pb.DetachVolumeRequest{Volume: v.id})
			v.must(err)
			v.awaitField(a, "attachment.status", "error_attaching")
			v.expect(200, "DELETE "+a, "")
			v.check("available")
		}},
		"a node fails during a deletion": {"", func(v testVolume) {
			a := v.attach(instanceA, "h1")
			stored, err := v.api.Annotations().GetDocument(v.t.Context(), &pb.GetDocumentRequest{Kind: "cinder.attachment", Id: a[len(a)-36:]})
			v.must(err)
			stored.Document.Data = strings.Replace(stored.GetDocument().GetData(), `"attached"`, `"detaching"`, 1)
			_, err = v.api.Annotations().PutDocument(v.t.Context(), &pb.PutDocumentRequest{Document: stored.GetDocument()})
			v.must(err)
			v.check("detaching", "h1 rw")
			v.act(202, "os-begin_detaching", "null")
			v.expect(200, "DELETE "+a, "")
			v.check("available")
		}},
		"older actions": {"", func(v testVolume) {
			const connector = `{"connector": {"host": "h1"}}`
			v.act(202, "os-reserve", "null")
			v.check("attaching")
			v.act(200, "os-initialize_connection", connector)
			v.act(202, "os-attach", `{"instance_uuid": "`+instanceA+`", "mountpoint": "/dev/vdb", "mode": "ro"}`)
			v.check("in-use", "h1 ro")
			v.act(400, "os-initialize_connection", `{"connector": {"host": "h2"}}`)
			v.act(202, "os-begin_detaching", "null")
			v.act(202, "os-terminate_connection", connector)
			v.check("detaching")
			v.act(202, "os-detach", "{}")
			v.check("available")

			v.act(200, "os-initialize_connection", connector)
			v.check("attaching", "h1 rw")
			v.act(202, "os-terminate_connection", connector)
			v.check("available")
		}},
		"swap with the older actions": {"", func(v testVolume) {
			const connector = `{"connector": {"host": "h1"}}`
			next := v.newTestVolume(v.t.(*testing.T), "")
			complete := func(failed bool) {
				body := fmt.Sprintf(`{"os-migrate_volume_completion": {"new_volume": %q, "error": %t}}`, next.id, failed)
				if got := c.admin.do("POST "+v.path+"/action", body); got.get("save_volume_id") != next.id {
					v.t.Fatalf("got %s, want the new volume's ID", got.body)
				}
			}
			v.act(200, "os-initialize_connection", connector)
			v.act(202, "os-attach", `{"instance_uuid": "`+instanceA+`", "mountpoint": "/dev/vdb"}`)
			next.act(200, "os-initialize_connection", connector)
			complete(false)
			v.check("in-use", "h1 rw")
			v.act(202, "os-terminate_connection", connector)
			complete(true)
			next.check("attaching", "h1 rw")
			complete(false)
			v.check("available")
			next.check("in-use", "h1 rw")
			next.awaitField(next.path, "volume.attachments.0.server_id", instanceA)
		}},
		"forced detach": {multiattach, func(v testVolume) {
			v.attach(instanceA, "h1")
			v.attach(instanceB, "h2")
			v.act(400, "os-detach", "{}")
			v.act(403, "os-force_detach", "{}")
			c.admin.expect(202, "POST "+v.path+"/action", `{"os-force_detach": {"connector": {"host": "h1"}}}`)
			v.check("in-use", "h2 rw")
		}},
	} {
		t.Run(name, func(t *testing.T) { test.run(web.newTestVolume(t, test.fields)) })
	}
}
