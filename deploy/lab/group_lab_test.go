//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Members of the group: first some that are on one node, and then others, too. What is missing here has its writer in package barrier (WebDAV, and NBD on dir
// and btrfs) or in chaos runs (NFS on btrfs).
var (
	onOneNode = []member{
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolNFS},
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolNBD},
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolNFS},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolNBD},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "btrfs", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "dir", protocol: cairn.ProtocolISCSI},
	}
	onOthers = []member{
		{node: "n2", driver: "zfs", protocol: cairn.ProtocolISCSI},
		{node: "n3", driver: "zfs", protocol: cairn.ProtocolNFS},
	}
)

// TestLabGroup has the guest's kernel write records to the members of a group in turn, each only after the one before was answered. No snapshot of the
// group may have a record without all before it: with all members on one node, on three, and when a server is killed while its node holds clients back.
func TestLabGroup(t *testing.T) {
	g := newGroup(t)
	g.join(onOneNode)
	g.cut()
	g.join(onOthers)
	g.cut()
	n3, revived := g.cluster.Server("n3"), make(chan error, 1)
	g.doom(n3)
	go func() { revived <- g.revive(n3) }()
	g.cut()
	check(t, <-revived)
	g.end()
}

// group is three nodes with pools of all drivers, and shares and volumes on them that are written to in turn.
type group struct {
	*lan
	lvm     string            // the disk of the volume group
	dirs    map[string]string // of pools that are directories, by driver
	writer  writer
	members []*member // in the order in which they have joined
	cuts    int
}

func newGroup(t *testing.T) *group {
	g := &group{lan: newLAN(t, ""), lvm: lvmPools(t), dirs: map[string]string{"btrfs": btrfsPool(t), "dir": t.TempDir()}}
	g.patience = 30 // clients are held for as long as all these tools take here
	startInitiator(t)
	g.ownDirectories("/etc/exports.d", "/srv/cairn")
	g.connect()
	for _, node := range g.net.Nodes[:servers] {
		serveNFS(node)
	}
	g.phase("nodes")
	more := map[string]string{"n1": "[iscsi]\nserver = \"tgt\"\n[nbd]\nlisten = \"10.77.0.1:10809\"\n", "n2": "[iscsi]\nserver = \"lio\"\n"}
	for driver, dir := range g.dirs {
		more["n1"] += fmt.Sprintf("[[pool]]\nname = %q\ndriver = %[1]q\npath = %q\n", driver, dir)
	}
	for name, format := range map[string]string{"volumes": "", "shares": "filesystem = \"ext4\"\n"} {
		more["n1"] += fmt.Sprintf("[[pool]]\nname = %q\ndriver = \"lvm\"\n[pool.lvm]\nvolume_group = \"labvg\"\nthin_pool = %[1]q\ndisks = [%q]\n%s", name, g.lvm, format)
	}
	g.startCluster(func(node string) string { return "[nfs]\nserver = \"kernel\"\n" + more[node] })
	api, err := g.cluster.API()
	check(t, err)
	for _, driver := range []string{"zfs", "lvm", "btrfs", "dir"} {
		for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} {
			_, err := api.Types().CreateType(t.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
				Name: typeOf(driver, format), Format: string(format), Specs: map[string]string{"driver": driver, "snapshot_support": "true"},
			}})
			check(t, err)
		}
	}
	return g
}

// lvmPools makes a volume group with a thin pool for volumes and one for file shares, and returns its disk.
func lvmPools(t *testing.T) (disk string) {
	disk = strings.TrimSpace(run(t, "losetup", "-f", "--show", labdisk.New(t, 512<<20)))
	t.Cleanup(func() { run(t, "losetup", "-d", disk) })
	run(t, "vgcreate", "--devices", disk, "labvg", disk)
	t.Cleanup(func() { run(t, "vgremove", "-f", "--devices", disk, "labvg") })
	for _, pool := range []string{"volumes", "shares"} {
		run(t, "lvcreate", "--devices", disk, "-y", "--type", "thin-pool", "-L", "200m", "-n", pool, "labvg")
		run(t, "lvchange", "--devices", disk, "--errorwhenfull", "y", "labvg/"+pool)
	}
	return disk
}

func btrfsPool(t *testing.T) (dir string) {
	disk, dir := labdisk.New(t, 512<<20), t.TempDir()
	run(t, "mkfs.btrfs", "-q", disk)
	run(t, "mount", "-o", "loop", disk, dir)
	t.Cleanup(func() { run(t, "umount", dir) })
	return dir
}

// join makes shares and volumes, and puts them into the group.
func (g *group) join(members []member) {
	g.Helper()
	api, err := g.cluster.API()
	check(g.T, err)
	change := &cairnv1.UpdateGroupRequest{Group: "shop"}
	for _, m := range members {
		g.make(api, &m)
		g.members, change.Add = append(g.members, &m), append(change.Add, m.ref())
		g.phase(m.name())
	}
	if len(g.members) == len(members) {
		_, err = api.Groups().CreateGroup(g.Context(), &cairnv1.CreateGroupRequest{Name: change.Group, Members: change.Add})
	} else {
		_, err = api.Groups().UpdateGroup(g.Context(), change)
	}
	check(g.T, err)
}

// more waits until every member has answered the writer again.
func (g *group) more() {
	g.Helper()
	until := g.writer.written.Load() + 2*int64(len(g.members))
	check(g.T, local.Await(g.Context(), "more records", func(context.Context) (bool, error) {
		select {
		case err := <-g.writer.stopped:
			return false, local.Fatal(err)
		default:
			return g.writer.written.Load() >= until, nil
		}
	}))
}

// cut has a snapshot of the group made while its members are written to. It must have all records up to its newest one, and all that had been answered before.
func (g *group) cut() {
	g.Helper()
	g.writer.start(g.members)
	g.more()
	var snapshot cairnv1.GroupSnapshot
	var before int64
	check(g.T, local.Await(g.Context(), "a snapshot", func(ctx context.Context) (bool, error) {
		g.cuts++
		before = g.writer.written.Load()
		out, err := g.cluster.Run(ctx, "group", "snapshot", "create", "shop", "--name", fmt.Sprint("at-", g.cuts), "-o", "json")
		if err == nil {
			return true, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(out, &snapshot)
		}
		g.phase(err.Error())
		// A server that takes longer to restart than its lease lasts is down meanwhile.
		if !strings.Contains(err.Error(), "you can repeat the command") && !strings.Contains(err.Error(), "which has it, is down") {
			err = local.Fatal(err)
		}
		return false, err
	}))
	g.more()
	check(g.T, g.writer.stop())
	g.phase(fmt.Sprintf("snapshot %s, clients were held for %d ms", snapshot.GetName(), snapshot.GetHeldUs()/1000))
	var records []int64
	for _, of := range snapshot.GetMembers() {
		for _, m := range g.members {
			if m.ref() == of.GetName() {
				records = append(records, g.read(m, of.GetSnapshot())...)
			}
		}
	}
	newest, err := validate.InOrder(records)
	if err != nil || newest < before {
		g.Errorf("snapshot %s has %d records up to %d, and %d had been answered before: %v", snapshot.GetName(), len(records), newest, before, err)
	}
	g.phase(fmt.Sprintf("it has %d records", newest))
}

// killer stands in for zfs, and kills the server that asks for a snapshot.
const killer = `#!/bin/sh
[ "$1" = snapshot ] || exec %s "$@"
kill -s KILL "$PPID"
`

// doom has a server killed when it cuts its next snapshot, which is while its node holds clients back. Watching for that moment from outside
// would not do: one run of nft can take longer than the hold.
func (g *group) doom(server *local.Server) {
	g.Helper()
	zfs, err := tool.Find("zfs")
	check(g.T, err)
	script := filepath.Join(server.ToolDir(), "killer")
	check(g.T, os.MkdirAll(server.ToolDir(), 0o755))
	check(g.T, os.WriteFile(script, fmt.Appendf(nil, killer, zfs), 0o755))
	check(g.T, os.Rename(script, filepath.Join(server.ToolDir(), "zfs"))) // the server must not find half of it
}

// revive waits until a doomed server is dead, and starts it again. Its kernel answers clients meanwhile.
func (g *group) revive(server *local.Server) error {
	if err := local.Await(g.Context(), server.Name+" to die", func(context.Context) (bool, error) { return !server.Running(), nil }); err != nil {
		return err
	}
	g.phase(server.Name + " is dead")
	tables, err := g.node(server).Run(g.Context(), tool.Cmd{Name: "nft", Args: []string{"list", "tables"}})
	if err != nil {
		return err
	}
	if !strings.Contains(string(tables.Stdout), "_held") {
		g.Errorf("%s held no clients when it died: its tables are %q", server.Name, tables.Stdout)
	}
	if err := os.RemoveAll(server.ToolDir()); err != nil {
		return err
	}
	return server.Start()
}

// end deletes everything, or the kernel's target would keep the node's network.
func (g *group) end() {
	g.Helper()
	for _, m := range g.members {
		m.leave()
	}
	g.cairn("group", "delete", "shop", "--with-members", "--snapshots", "--yes")
	g.phase("the end")
}

// read returns the records that the snapshot of a member has, from the pool.
func (g *group) read(m *member, snapshot string) []int64 {
	g.Helper()
	var root string
	switch m.driver {
	case "zfs":
		root = filepath.Join("/lab"+m.node, m.replica, ".zfs/snapshot", snapshot)
	case "btrfs":
		root = filepath.Join(g.dirs[m.driver], m.replica, "snapshots", snapshot, "files")
	case "dir":
		root = filepath.Join(g.dirs[m.driver], m.replica, "snapshots", snapshot)
	case "lvm":
		volume, on := "labvg/"+m.replica+"+"+snapshot, g.net.Nodes[0]
		on.Must("lvchange", "--devices", g.lvm, "-ay", "-K", volume)
		defer on.Must("lvchange", "--devices", g.lvm, "-an", volume)
		device := "/dev/dm-" + strings.TrimSpace(on.Must("lvs", "--devices", g.lvm, "--noheadings", "-o", "lv_kernel_minor", volume)) // the kernel's own name
		if m.isVolume() {
			return g.onDisk(device)
		}
		root = g.TempDir()
		run(g.T, "mount", "-o", "ro,noload", device, root)
		defer run(g.T, "umount", root)
	}
	if m.isVolume() {
		return g.onDisk(filepath.Join(root, "disk"))
	}
	entries, err := os.ReadDir(root)
	check(g.T, err)
	return numbers(entries)
}
