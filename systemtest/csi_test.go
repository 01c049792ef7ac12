package systemtest

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const csiProject = "kubernetes"

// unreplicated returns the parameters of a class for a cluster with one server.
func unreplicated() map[string]string { return map[string]string{"type": "volume"} }

// csiCluster is a cluster with a controller plugin, which has the rights of a member.
type csiCluster struct {
	*cluster
	*csitest.Controller
	clientFile string
}

func (c *cluster) startCSI() *csiCluster {
	c.t.Helper()
	s := &csiCluster{cluster: c, clientFile: filepath.Join(c.t.TempDir(), "kubernetes.toml")}
	s.createCSIUser()
	s.Controller = csitest.StartController(c.t, s.clientFile)
	return s
}

// createCSIUser writes the driver's configuration, and revokes the earlier one.
func (s *csiCluster) createCSIUser() {
	s.t.Helper()
	s.mustRun(nil, "user", "create", "kubernetes", "--role", "member", "--project", csiProject, "--out", s.clientFile, "--force")
}

func (s *csiCluster) admin() *client.Client {
	s.t.Helper()
	api, err := s.API()
	s.mustSucceed(err)
	return api
}

func (s *csiCluster) show(v csitest.Volume) *cairnv1.Share {
	s.t.Helper()
	found, err := s.admin().Shares().GetShare(s.t.Context(), &cairnv1.GetShareRequest{Share: v.ID})
	s.mustSucceed(err)
	return found.GetShare()
}

// volumeNames returns the names of the project's volumes and shares that are not deleted.
func (s *csiCluster) volumeNames() (names []string) {
	s.t.Helper()
	listed, err := s.admin().Shares().ListShares(s.t.Context(), &cairnv1.ListSharesRequest{Project: csiProject})
	s.mustSucceed(err)
	for _, share := range listed.GetShares() {
		if share.GetStatus() != "deleting" {
			names = append(names, share.GetName())
		}
	}
	return names
}

// withBlockDevices runs a test that mounts volumes. Its mounts and its relays' files are private.
func withBlockDevices(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	for _, path := range []string{"/dev/fuse", "/dev/loop-control", "/sbin/mkfs.xfs"} {
		if _, err := os.Stat(path); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s", path)
		}
	}
	withMountNamespace(t, func(t *testing.T) {
		csitest.Must(t, os.MkdirAll(disk.Dir, 0o755))
		csitest.Must(t, syscall.Mount("tmpfs", disk.Dir, "tmpfs", 0, ""))
		body(t)
	})
}

// TestCSISanity runs the conformance suite of CSI against synchronous volumes.
func TestCSISanity(t *testing.T) {
	// These need features that Cairn lacks, or scripts that replace the suite's own directories.
	allowedSkips := []string{
		"testnodevolumeattachlimit not enabled", "NodeGetStorageHealth not supported", "SNAPSHOT_ACCESSIBILITY_CONSTRAINTS not supported",
	}
	withBlockDevices(t, func(t *testing.T) {
		dir := t.TempDir()
		csitest.Must(t, execCommand("go", "build", "-C", "testdata/csi-sanity", "-o", dir+"/", "tool"))
		csitest.Must(t, os.WriteFile(dir+"/mutable.yaml", []byte(`replicas: "2"`), 0o600))
		s := startCluster(t, 3).startCSI()
		for _, accessType := range []string{"mount", "block"} {
			node := s.StartNode("web-"+accessType, "--zone", "a")
			output, err := exec.Command(dir+"/csi-sanity", "--csi.endpoint="+node.Socket, "--csi.controllerendpoint="+s.Socket,
				"--csi.mountdir="+node.Dir+"/pods", "--csi.stagingdir="+node.Dir+"/staged", "--csi.testvolumeaccesstype="+accessType,
				"--csi.testvolumesize=33554432", "--csi.testvolumeexpandsize=67108864", "--csi.testvolumemutableparameters="+dir+"/mutable.yaml",
				"--ginkgo.seed=1", "--ginkgo.no-color", "--ginkgo.json-report="+dir+"/report.json").CombinedOutput()
			if err != nil {
				t.Fatalf("%s: %v\n%s", accessType, err, output)
			}
			var report []struct {
				SpecReports []struct {
					LeafNodeText, State string
					Failure             struct{ Message string }
				}
			}
			text, err := os.ReadFile(dir + "/report.json")
			csitest.Must(t, err)
			csitest.Must(t, json.Unmarshal(text, &report))
			states := map[string]int{}
			for _, spec := range report[0].SpecReports {
				if states[spec.State]++; spec.State == "skipped" && !slices.Contains(allowedSkips, spec.Failure.Message) {
					t.Errorf("%s: %q is skipped: %s", accessType, spec.LeafNodeText, spec.Failure.Message)
				}
			}
			if t.Log(accessType, states); states["passed"] == 0 {
				t.Error("no test has passed")
			}
		}
		if left := s.volumeNames(); len(left) > 0 {
			t.Errorf("volumes remain: %v", left)
		}
	})
}
