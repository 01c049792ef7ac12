package openstack_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestNativeExportLocationsOmitNames serves a share by ID and by name with Ganesha. Manila's
// clients must see only the location with the ID, in every response that has locations.
func TestNativeExportLocationsOmitNames(t *testing.T) {
	if _, err := exec.LookPath("ganesha.nfsd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and Ganesha: apt-get install nfs-ganesha nfs-ganesha-vfs")
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := listener.Addr().(*net.TCPAddr).Port
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	c := startCloud(t, fmt.Sprintf("[nfs]\nserver = \"ganesha\"\nport = %d\ngrace = \"3s\"\nignore_size = true", port))
	id := c.admin.expect(200, "POST /share/v2/shares", `{"share": {"name": "docs", "size": 1, "share_proto": "NFS"}}`).get("share.id")
	share := "/share/v2/shares/" + id
	c.admin.awaitField(share, "share.status", "available")
	native, err := c.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: id})
	c.must(err)
	if at := native.GetShare().GetLocations(); len(at) != 2 {
		t.Fatalf("Cairn's API has the locations %v, want one by ID and one by name", at)
	}
	byName := native.GetShare().GetLocations()[1]

	const old = "X-Openstack-Manila-Api-Version: 2.8"
	instance := "/share/v2/share_instances/" + c.admin.expect(200, "GET "+share+"/instances", "").get("share_instances.0.id")
	for name, test := range map[string]struct {
		got        response
		list, path string
	}{
		"share":        {c.admin.expect(200, "GET "+share+"/export_locations", ""), "export_locations", ".0.path"},
		"instance":     {c.admin.expect(200, "GET "+instance+"/export_locations", ""), "export_locations", ".0.path"},
		"old share":    {c.admin.do("GET "+share, "", old), "share.export_locations", ".0"},
		"old instance": {c.admin.do("GET "+instance, "", old), "share_instance.export_locations", ".0"},
	} {
		if test.got.get(test.list+".#") != "1" || !strings.HasSuffix(test.got.get(test.list+test.path), "/srv/cairn/"+id) {
			t.Errorf("%s: got %s, want only the location with the ID", name, test.got.body)
		}
	}
	c.admin.expect(404, "GET "+share+"/export_locations/"+byName.GetId(), "")
}
