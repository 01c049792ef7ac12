package systemtest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	wires "github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestShareNetworkTutorial runs docs/share-networks.md on two nodes. This process is the client's
// host.
func TestShareNetworkTutorial(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"mkfs.btrfs", "btrfs", "smbd", "smbclient"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs samba samba-vfs-modules libnss-wrapper smbclient", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 2) }, func(t *testing.T, n *networkCluster) {
		page, err := os.ReadFile("../docs/share-networks.md")
		n.mustSucceed(err)
		text := strings.NewReplacer("10.1.0.254", wires.Gate, "10.1.0.1", wires.Address(1), "10.1.0.2", wires.Address(2), `"eth1"`, `"out"`, "dev eth1", "dev bridge").Replace(string(page))
		blocks := func(language string) (all string) {
			for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(text, -1) {
				all += match[1]
			}
			return all
		}
		n.prepareServersOnBtrfs(2, blocks("toml"))
		n.mustSucceed(n.Start(t.Context(), 2))

		var allowed cairnv1.AllowAccessResponse
		var share cairnv1.Share
		var server cairnv1.ShareServer
		var client []string
		connect := func() {
			n.waitUntil(time.Minute, "a listing over SMB", func(ctx context.Context) (bool, error) {
				ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
				defer cancel()
				_, err := runProgram(ctx, client[0], client[1:]...)
				return err == nil, err
			})
		}
		for line := range strings.Lines(blocks("sh")) {
			args := strings.Fields(strings.NewReplacer("PASSWORD", allowed.GetPassword().GetPassword(), "ID", share.GetId(), "SERVER", share.GetServer()).Replace(line))
			switch {
			case args[0] == "smbclient":
				client = args
				connect()
			case args[0] != "cairn":
				n.mustSucceed(execCommand(args...))
			case strings.HasPrefix(line, "cairn access allow"):
				n.mustRun(&allowed, args[1:]...)
			case strings.HasPrefix(line, "cairn share show"):
				n.mustRun(&share, args[1:]...)
			case strings.HasPrefix(line, "cairn share-server cut-over"):
				n.mustRun(&server, args[1:]...)
				connect()
			default:
				n.mustRunForOutput(args[1:]...)
			}
		}
		if server.GetStatus() != "active" || server.GetNode() == share.GetReplicas()[0].GetNode() {
			t.Errorf("after the cutover: %v; before, the share had %v", &server, share.GetReplicas())
		}
		if left := n.mustRunForOutput("share-server", "list", "--project", "*"); left != "" {
			t.Errorf("share servers remain:\n%s", left)
		}
	})
}

// TestApplyDeclaresShareNetworks applies objects that depend on each other in one step, and then
// their export to another cluster.
func TestApplyDeclaresShareNetworks(t *testing.T) {
	t.Parallel()
	c, empty := startCluster(t, 1), startCluster(t, 1)
	password := filepath.Join(t.TempDir(), "password")
	c.mustSucceed(os.WriteFile(password, []byte("s3cret\n"), 0o600))
	file := c.writeManifest(`
segment_ranges: [{name: tenants, segments: "overlay:vxlan:100-199"}, {name: lan, segments: "lan:flat", project: default}]
security_services: [{name: corp, kind: active_directory, domain: corp.example, dns: [10.0.0.2], user: joiner, password_file: ` + password + `}]
share_networks:
  - name: office
    security_services: [corp]
    subnets:
      - {segment: overlay, ipv4: {cidr: 10.0.0.0/24, allocation: 10.0.0.5-10.0.0.9}}
      - {segment: "lan:flat", zone: b, ipv6: {cidr: "FD00::/64", allocation: "fd00::5-fd00::9"}}
`)
	applied := c.mustRunForOutput("apply", "-f", file)
	exported := c.mustRunForOutput("export")
	if changes := c.mustRunForOutput("diff", "-f", file); changes != "" || strings.Contains(applied+exported, "s3cret") {
		t.Errorf("apply:\n%sdiff:\n%sexport:\n%s", applied, changes, exported)
	}
	empty.mustRunForOutput("apply", "-f", c.writeManifest(strings.Replace(exported, "user: joiner", "user: joiner\n    password_file: "+password, 1)))
	if copied := empty.mustRunForOutput("export"); copied != exported || !strings.Contains(copied, "fd00::/64") {
		t.Errorf("export of the second cluster:\n%s\nwant:\n%s", copied, exported)
	}
}
