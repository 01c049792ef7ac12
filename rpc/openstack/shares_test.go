package openstack_test

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const sharesPath = "/share/v2/shares"

func (c *cloud) nativeShare(id string) *pb.Share {
	c.t.Helper()
	got, err := c.api.Shares().GetShare(c.t.Context(), &pb.GetShareRequest{Share: id, Deleted: true})
	c.must(err)
	return got.GetShare()
}

func TestShareOfFractionalSizeIsNotResizedByAccident(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	const size = 3 << 29
	created, err := c.api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "odd", Size: size})
	c.must(err)
	id := created.GetShare().GetId()
	path := sharesPath + "/" + id
	c.admin.awaitField(path, "share.status", "available")
	if got := c.admin.expect(200, "GET "+path, ""); got.get("share.size") != "2" || got.get("share.name") != "odd" {
		t.Errorf("got %s, want odd with 2 GiB", got.body)
	}
	c.admin.expect(400, "POST "+path+"/action", `{"extend": {"new_size": 2}}`)
	c.admin.expect(400, "POST "+path+"/action", `{"shrink": {"new_size": 2}}`)
	c.admin.expect(400, "POST "+path+"/action", `{"extend": {"new_size": 1}}`)
	if got := c.nativeShare(id).GetSize(); got != size {
		t.Errorf("size = %d, want %d", got, size)
	}
	c.admin.expect(202, "POST "+path+"/action", `{"extend": {"new_size": "3"}}`)
	c.admin.awaitField(path, "share.size", "3")
}

func TestDeletedSharesStayRecoverable(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	id := ann.createShare("docs")
	path, bin := sharesPath+"/"+id, sharesPath+"?is_soft_deleted=true"

	ann.expect(202, "POST "+path+"/action", `{"soft_delete": null}`)
	ann.awaitField(bin, "shares.0.id", id)
	ann.awaitField(sharesPath, "shares.#", "0")
	ann.expect(403, "PUT "+path, `{"share": {"display_name": "x"}}`)
	ann.expect(202, "POST "+path+"/action", `{"restore": null}`)
	ann.awaitField(sharesPath+"/detail", "shares.0.status", "available")

	ann.expect(202, "DELETE "+path, "")
	ann.awaitGone(path)
	ann.expect(404, "POST "+path+"/action", `{"restore": null}`)
	if got := ann.expect(200, "GET "+bin, ""); got.get("shares.#") != "0" {
		t.Errorf("recycle bin after a plain deletion: %s", got.body)
	}
	_, err := c.api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: id})
	c.must(err)
	ann.awaitField(path, "share.status", "available")

	ann.expect(202, "POST "+path+"/action", `{"soft_delete": null}`)
	ann.expect(202, "DELETE "+path, "")
	ann.awaitGone(path)
	if _, err := c.api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: id}); err == nil {
		t.Error("a share that was deleted from the recycle bin can be restored")
	}
}

func TestTypeOfDeletedShare(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	const types, gold = "/share/v2/types", `{"share_type": {"name": "gold", "extra_specs": {"driver_handles_share_servers": "False"}}}`
	ann, first := c.member("ann"), c.admin.expect(200, "POST "+types, gold).get("share_type.id")
	id := ann.expect(200, "POST "+sharesPath, `{"share": {"size": 1, "share_proto": "webdav", "share_type": "gold"}}`).get("share.id")
	path := sharesPath + "/" + id
	ann.awaitField(path, "share.status", "available")
	ann.expect(202, "POST "+path+"/action", `{"soft_delete": null}`)
	ann.awaitField(sharesPath+"?is_soft_deleted=true", "shares.0.id", id)
	c.admin.expect(400, "DELETE "+types+"/"+first, "")
	ann.expect(202, "POST "+path+"/action", `{"restore": null}`)
	ann.awaitField(path, "share.status", "available")

	ann.expect(202, "DELETE "+path, "")
	ann.awaitGone(path)
	c.admin.expect(202, "DELETE "+types+"/"+first, "")
	second := c.admin.expect(200, "POST "+types, gold).get("share_type.id")
	_, err := c.api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: id})
	c.must(err)
	ann.awaitField(path, "share.share_type", second)
}

func TestOwnerLearnsOfEarlyPurge(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, bob, member := c.member("ann"), c.member("bob"), c.first.Member()
	id := ann.createShare("docs")
	ann.expect(202, "POST "+sharesPath+"/"+id+"/action", `{"soft_delete": null}`)
	share := member.View().Share(cairn.ShareID(id))
	result, err := member.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}, &fsm.DeleteShare{ID: share.ID, Binned: share.Bin.At, NeedsSpace: true})
	c.must(err)
	c.must(result.Err)
	ann.awaitGone(sharesPath + "/" + id)

	messages := ann.expect(200, "GET /share/v2/messages", "")
	if messages.get("messages.0.resource_id") != id || !strings.Contains(messages.get("messages.0.user_message"), "short of space") {
		t.Fatalf("messages: %s", messages.body)
	}
	message := "/share/v2/messages/" + messages.get("messages.0.id")
	c.admin.expect(200, "GET "+message, "")
	bob.expect(404, "GET "+message, "")
	ann.expect(204, "DELETE "+message, "")
	ann.expect(404, "GET "+message, "")
}

func TestSoftDeleteNeedsRecycleBin(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	_, err := c.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "scratch", Specs: map[string]string{"recycle_bin": "off"}}})
	c.must(err)
	path := sharesPath + "/" + c.admin.expect(200, "POST "+sharesPath, `{"share": {"size": 1, "share_proto": "webdav", "share_type": "scratch"}}`).get("share.id")
	c.admin.awaitField(path, "share.status", "available")
	c.admin.expect(403, "POST "+path+"/action", `{"soft_delete": null}`)
	c.admin.awaitField(path, "share.status", "available")
}

func TestUnplacedShareHasMessage(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, bob := c.member("ann"), c.member("bob")
	for name, body := range map[string]string{
		"no capacity":      `{"share": {"size": 900, "share_proto": "WEBDAV"}}`,
		"no such protocol": `{"share": {"size": 1, "share_proto": "CIFS"}}`,
	} {
		id := ann.expect(200, "POST "+sharesPath, body).get("share.id")
		path := sharesPath + "/" + id
		ann.expect(200, "PUT "+path, `{"share": {"display_name": "renamed"}}`)
		ann.expect(200, "POST "+path+"/metadata", `{"metadata": {"it's": "a \"b\""}}`)
		list := ann.expect(200, "GET "+sharesPath+"/detail?name=renamed&metadata="+url.QueryEscape(`{"it's": 'a "b"'}`), "")
		if list.get("shares.0.status") != "error" {
			t.Errorf("%s: list: %s", name, list.body)
		}
		messages := ann.expect(200, "GET /share/v2/messages", "")
		if messages.get("messages.0.resource_id") != id || !strings.Contains(messages.get("messages.0.user_message"), "no pool fits") {
			t.Fatalf("%s: messages: %s", name, messages.body)
		}
		message := "/share/v2/messages/" + messages.get("messages.0.id")
		pool := c.server.Name + "/"
		if details := c.admin.expect(200, "GET "+message, "").body; !strings.Contains(details, pool) || strings.Contains(messages.body, pool) {
			t.Errorf("%s: only administrators may see the pool: they get %s, members %s", name, details, messages.body)
		}
		if used := ann.expect(200, "GET /share/v2/quota-sets/ann/detail", "").get("quota_set.shares.in_use"); used != "0" {
			t.Errorf("%s: the quota's usage is %s, but the limit does not count the share", name, used)
		}
		if native, err := c.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: id, Unplaced: true}); native.GetShare().GetDisplayName() != "renamed" {
			t.Errorf("%s: Cairn's API returns %v, %v", name, native, err)
		}
		bob.expect(404, "GET "+path, "")
		bob.expect(404, "DELETE "+message, "")
		ann.expect(204, "DELETE "+message, "")
		ann.expect(404, "GET "+message, "")
		ann.expect(202, "DELETE "+path, "")
		ann.expect(404, "GET "+path, "")
	}
	extend := "POST " + sharesPath + "/" + ann.createShare("docs") + "/action"
	if got := ann.expect(400, extend, `{"extend": {"new_size": 900}}`).body; strings.Contains(got, c.server.Name+"/") || strings.Contains(got, "GiB") {
		t.Errorf("a member sees the pool: %s", got)
	}
	c.admin.expect(200, "PUT /share/v2/quota-sets/ann", `{"quota_set": {"gigabytes": 899}}`)
	ann.expect(413, "POST "+sharesPath, `{"share": {"size": 900, "share_proto": "WEBDAV"}}`)
}

func TestResetStatusChangesOnlyTheDisplay(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	id := c.admin.createShare("docs")
	path := sharesPath + "/" + id
	c.admin.expect(202, "POST "+path+"/action", `{"reset_status": {"status": "deleting"}}`)
	c.admin.awaitField(path, "share.status", "deleting")
	c.admin.expect(403, "DELETE "+path, "")
	if got := c.nativeShare(id).GetStatus(); got != "available" {
		t.Errorf("real status = %s", got)
	}
	_, err := c.api.Shares().UpdateShare(t.Context(), &pb.UpdateShareRequest{Share: id, Protected: new(true)})
	c.must(err)
	c.admin.expect(403, "POST "+path+"/action", `{"force_delete": null}`)
}

func TestUnmanagedShareRetainsItsData(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	id := c.admin.createShare("docs")
	path := sharesPath + "/" + id
	manage := fmt.Sprintf(`{"share": {"protocol": "WEBDAV", "service_host": %q, "export_path": %q, "driver_options": {"size": 4}}}`,
		c.admin.expect(200, "GET "+path, "").get("share.host"), c.admin.expect(200, "GET "+path+"/export_locations", "").get("export_locations.0.path"))
	c.admin.expect(409, "POST "+sharesPath+"/manage", manage)
	c.admin.expect(202, "POST "+path+"/action", `{"unmanage": null}`)
	c.admin.awaitGone(path)
	object := filepath.Join(c.server.PoolDir(), "share-"+id)
	c.must(os.WriteFile(filepath.Join(object, "file"), []byte("data"), 0o600))

	managed := c.admin.expect(200, "POST "+sharesPath+"/manage", manage).get("share.id")
	c.admin.awaitField(sharesPath+"/"+managed, "share.status", "available")
	share := c.nativeShare(managed)
	data, err := os.ReadFile(filepath.Join(c.server.PoolDir(), share.GetReplicas()[0].GetId(), "data", "file"))
	if share.GetSize() != 4<<30 || string(data) != "data" {
		t.Errorf("managed share has %d bytes and the file %q: %v", share.GetSize(), data, err)
	}
}
