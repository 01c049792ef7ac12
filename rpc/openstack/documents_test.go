package openstack_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// editDocument changes a document through Cairn's API, as the members of its project can.
func (c *cloud) editDocument(kind, id string, edit func(data string) string) {
	c.t.Helper()
	stored, err := c.api.Annotations().GetDocument(c.t.Context(), &pb.GetDocumentRequest{Kind: kind, Id: id})
	c.must(err)
	stored.Document.Data = edit(stored.GetDocument().GetData())
	c.putDocument(stored.GetDocument())
}

func (c *cloud) putDocument(d *pb.Document) string {
	c.t.Helper()
	response, err := c.api.Annotations().PutDocument(c.t.Context(), &pb.PutDocumentRequest{Document: d})
	c.must(err)
	return response.GetDocument().GetId()
}

func TestEditedDefaultTypeBlocksNoAdministrator(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	c.member("ann")
	private := c.createVolumeType("private", `, "os-volume-type-access:is_public": false`)
	for _, data := range []string{"not JSON", strconv.Quote(private)} {
		c.admin.expect(200, "PUT /volume/v3/default-types/ann", `{"default_type": {"volume_type": "volume"}}`)
		c.editDocument(string(resource.ProjectDefaults), resource.ProjectDefaultID("ann"), func(string) string { return data })
	}
	c.admin.expect(202, "DELETE /volume/v3/types/"+private, "")
}

func TestListWarnsOfUnreadableDocuments(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	const path = "/volume/v3/backups"
	for name, d := range map[string]*pb.Document{
		"not JSON":                   {Data: "{"},
		"could come with a transfer": {Data: "{}", Owner: ann.createVolume("gift")},
	} {
		d.Kind, d.Project = resource.BackupKind, "ann"
		id := c.putDocument(d)
		list := c.admin.expect(200, "GET "+path+"?all_tenants=1", "")
		if warning := list.header.Get("Warning"); list.get("backups.#") != "0" || !strings.Contains(warning, id) {
			t.Errorf("%s: got %s with the warning %q", name, list.body, warning)
		}
		ann.expect(409, "GET "+path+"/"+id, "")
		_, err := c.api.Annotations().DeleteDocument(t.Context(), &pb.DeleteDocumentRequest{Kind: d.GetKind(), Id: id})
		c.must(err)
	}
}

func (c *cloud) countDocuments(kind string) int {
	c.t.Helper()
	response, err := c.api.Annotations().ListDocuments(c.t.Context(), &pb.ListDocumentsRequest{Kind: kind, Project: "*"})
	c.must(err)
	return len(response.GetDocuments())
}
