//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// All tenant networks have the same addresses.
const (
	tenantCIDR   = "10.9.0.0/24"
	tenantClient = directorytest.Address
	tenantServer = "10.9.0.10"
)

// recordSenders makes a client record the source of each frame that it receives in its VLAN.
const recordSenders = `table netdev tenant {
	set senders { type ether_addr; flags dynamic; }
	chain in { type filter hook ingress device tenant priority 0; add @senders { ether saddr }; }
}`

// tenant is a project with a share network on a VLAN, and a client node in that VLAN.
type tenant struct {
	*lan
	project string
	client  *netlab.Node
	login   string // mount options with the SMB user's name and password
}

// startTenants starts a cluster whose nodes have a trunk to the clients, and creates a tenant for
// each project. extraConfig follows the header [share_servers] in each node's configuration.
func startTenants(t *testing.T, servers int, nfsServer, extraConfig string, projects ...string) (all []*tenant) {
	s := newLANWithSize(t, "", servers, len(projects))
	s.makePrivateMounts("/etc/exports.d", "/srv/cairn")
	s.createNetwork()
	if nfsServer == "kernel" {
		for _, node := range s.net.Nodes[:servers] {
			startNFSServer(node)
			// LVM waits for the links of a device only if this file shows that udev runs.
			node.Must("install", "-D", "/dev/null", "/run/udev/control")
		}
	}
	s.startCluster(func(string) string {
		return fmt.Sprintf("[nfs]\nserver = %q\n[smb]\n[share_servers]\n%s[[share_servers.networks]]\nname = \"trunk\"\ndevice = \"eth0\"\n", nfsServer, extraConfig)
	})
	for i, project := range projects {
		c, tag := &tenant{lan: s, project: project, client: s.net.Nodes[servers+i]}, 100+i
		c.client.Must("sh", "-ec", fmt.Sprintf("ip link add link eth0 name tenant up type vlan id %d; ip address add %s/24 dev tenant", tag, tenantClient))
		c.client.Must("nft", recordSenders)
		segment := fmt.Sprint("trunk:vlan:", tag)
		s.runCLI("segment-range", "create", project, segment, "--for-project", project)
		c.run(nil, "share-network", "create", "net", "--segment", segment, "--cidr", tenantCIDR, "--allocation", tenantServer+"-10.9.0.20")
		all = append(all, c)
	}
	return all
}

// run runs a CLI command in the tenant's project, and decodes its output unless result is nil.
func (c *tenant) run(result proto.Message, args ...string) {
	c.Helper()
	out := c.runCLI(append(args, "--project", c.project, "-o", "json")...)
	if result != nil {
		mustSucceed(c.T, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(out), result))
	}
	c.logPhase(c.project + ": " + strings.Join(args, " "))
}

// createShare creates a share in the tenant's network, and admits the client.
func (c *tenant) createShare(name, protocol string, args ...string) *cairnv1.Share {
	c.Helper()
	var share cairnv1.Share
	c.run(&share, append([]string{"share", "create", name, "--size", "16MiB", "--proto", protocol, "--network", "net"}, args...)...)
	if protocol == "nfs" {
		c.run(nil, "access", "allow", name, "ip", tenantCIDR, "rw")
		return &share
	}
	var allowed cairnv1.AllowAccessResponse
	c.run(&allowed, "access", "allow", name, "user", "alice", "rw")
	// A user's password is shown once for each project.
	if password := allowed.GetPassword(); password.GetPassword() != "" {
		c.login = fmt.Sprintf("username=%s,password=%s", password.GetWho(), password.GetPassword())
	}
	return &share
}

// clientMount is a mount on a tenant's client. The test's process sees it too.
type clientMount struct {
	*tenant
	dir     string
	mounted bool
}

// tryMount mounts the share or snapshot with the given ID or name, at the latest until the test
// ends. Its calls fail after some minutes without a reply, so that a fault does not hang the
// test.
func (c *tenant) tryMount(protocol, host, id string, options ...string) (*clientMount, error) {
	dir, err := os.MkdirTemp("/srv", "client")
	if err != nil {
		return nil, err
	}
	args := []string{"-t", "nfs", host + ":/srv/cairn/" + id, dir, "-o", "vers=4,soft,timeo=300,retrans=3,retry=0,noac,lookupcache=none"}
	if protocol == "smb" {
		args = []string{"-t", "cifs", "//" + host + "/" + id, dir, "-o", c.login + ",cache=none,actimeo=0"}
	}
	args[len(args)-1] = strings.Join(append(args[len(args)-1:], options...), ",")
	ctx, cancel := context.WithTimeout(c.Context(), 2*time.Minute)
	defer cancel()
	if _, err := c.client.Run(ctx, tool.Cmd{Name: "mount", Args: args}); err != nil {
		return nil, err
	}
	m := &clientMount{tenant: c, dir: dir, mounted: true}
	c.Cleanup(m.unmount)
	return m, nil
}

func (c *tenant) mount(protocol, id string, options ...string) *clientMount {
	c.Helper()
	m, err := c.tryMount(protocol, tenantServer, id, options...)
	mustSucceed(c.T, err)
	return m
}

// expectNoMount checks that a mount fails with the given message.
func (c *tenant) expectNoMount(want, protocol, host, id string, options ...string) {
	c.Helper()
	if _, err := c.tryMount(protocol, host, id, options...); !strings.Contains(fmt.Sprint(err), want) {
		c.Errorf("%s: mount of %s share %s %v: got %v; want %q", c.project, protocol, id, options, err, want)
	}
}

// unmount does not contact the server, which may no longer have the share.
func (m *clientMount) unmount() {
	m.Helper()
	if m.mounted {
		m.mounted = false
		m.client.Must("umount", "--lazy", "--internal-only", "--no-canonicalize", m.dir)
	}
}

// create writes a file whose content names the tenant, and leaves it open.
func (m *clientMount) create(name string) *os.File {
	m.Helper()
	file, err := os.OpenFile(filepath.Join(m.dir, name), os.O_RDWR|os.O_CREATE|os.O_EXCL|os.O_SYNC, 0o644)
	mustSucceed(m.T, err)
	m.Cleanup(func() { _ = file.Close() }) // The share may be gone.
	_, err = file.WriteString(m.project + name)
	mustSucceed(m.T, err)
	return file
}

func (m *clientMount) write(name string) {
	m.Helper()
	mustSucceed(m.T, m.create(name).Close())
}

// expectFiles checks that the mount has exactly these files, and that this tenant wrote them.
func (m *clientMount) expectFiles(want ...string) {
	m.Helper()
	entries, err := os.ReadDir(m.dir)
	mustSucceed(m.T, err)
	var got []string
	for _, entry := range entries {
		if entry.IsDir() {
			continue // ext4 has lost+found.
		}
		got = append(got, entry.Name())
		if text := readFile(m.T, filepath.Join(m.dir, entry.Name())); text != m.project+entry.Name() {
			m.Errorf("%s: file %s has %q", m.project, entry.Name(), text)
		}
	}
	if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		m.Errorf("%s: got files %v; want %v", m.project, got, want)
	}
}
