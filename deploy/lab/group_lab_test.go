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

// These lists define the shares and volumes of the consistency group. The test starts with the
// members on one node, and then adds the members on other nodes. Package barrier (WebDAV, and NBD
// on dir and btrfs) and chaos runs (NFS on btrfs) test other combinations.
var (
	membersOnOneNode = []member{
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolNFS},
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolNBD},
		{node: "n1", driver: "zfs", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolNFS},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolNBD},
		{node: "n1", driver: "lvm", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "btrfs", protocol: cairn.ProtocolISCSI},
		{node: "n1", driver: "dir", protocol: cairn.ProtocolISCSI},
	}
	membersOnOtherNodes = []member{
		{node: "n2", driver: "zfs", protocol: cairn.ProtocolISCSI},
		{node: "n3", driver: "zfs", protocol: cairn.ProtocolNFS},
	}
)

// TestLabGroup checks that group snapshots preserve write order. The guest's kernel writes records
// to the members in turn, each after the previous one was acknowledged. A snapshot that contains a
// record must contain all earlier ones. The test covers members on one node, members on three
// nodes, and a server that is killed while its node quiesces clients.
func TestLabGroup(t *testing.T) {
	g := newGroup(t)
	g.addMembers(membersOnOneNode)
	g.snapshotAndVerify()
	g.addMembers(membersOnOtherNodes)
	g.snapshotAndVerify()
	n3, revived := g.cluster.Server("n3"), make(chan error, 1)
	g.killOnNextSnapshot(n3)
	go func() { revived <- g.restartAfterKill(n3) }()
	g.snapshotAndVerify()
	mustSucceed(t, <-revived)
	g.deleteGroupAndMembers()
}

// group is a test fixture: three nodes with pools of all drivers, and shares and volumes that
// receive writes in turn.
type group struct {
	*lan
	lvm           string            // loop device of the LVM volume group
	dirs          map[string]string // directories of the dir and btrfs pools, by driver
	writer        writer
	members       []*member // the group's shares and volumes, in the order in which they were added
	snapshotCount int
}

func newGroup(t *testing.T) *group {
	g := &group{lan: newLAN(t, ""), lvm: createLVMPools(t), dirs: map[string]string{"btrfs": createBtrfsPool(t), "dir": t.TempDir()}}
	// Clients stay quiesced while the storage tools run, which takes up to 20 s in the lab VM. The
	// initiator must wait that long too, or its reconnections take the processor from the tools.
	g.timeoutScale = 60
	const initiatorConfig = "/etc/iscsi/iscsid.conf"
	writeFile(t, initiatorConfig, readFile(t, initiatorConfig)+"\nnode.conn[0].timeo.noop_out_timeout = 120\n")
	startInitiator(t)
	g.makePrivateMounts("/etc/exports.d", "/srv/cairn")
	g.createNetwork()
	for _, node := range g.net.Nodes[:serverCount] {
		startNFSServer(node)
	}
	g.logPhase("nodes")
	extraConfig := map[string]string{"n1": "[iscsi]\nserver = \"tgt\"\n[nbd]\nlisten = \"10.77.0.1:10809\"\n", "n2": "[iscsi]\nserver = \"lio\"\n"}
	for driver, dir := range g.dirs {
		extraConfig["n1"] += fmt.Sprintf("[[pool]]\nname = %q\ndriver = %[1]q\npath = %q\n", driver, dir)
	}
	for name, format := range map[string]string{"volumes": "", "shares": "filesystem = \"ext4\"\n"} {
		extraConfig["n1"] += fmt.Sprintf("[[pool]]\nname = %q\ndriver = \"lvm\"\n[pool.lvm]\nvolume_group = \"labvg\"\nthin_pool = %[1]q\ndisks = [%q]\n%s", name, g.lvm, format)
	}
	g.startCluster(func(node string) string { return "[nfs]\nserver = \"kernel\"\n" + extraConfig[node] })
	api, err := g.cluster.API()
	mustSucceed(t, err)
	for _, driver := range []string{"zfs", "lvm", "btrfs", "dir"} {
		for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} {
			_, err := api.Types().CreateType(t.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
				Name: shareTypeName(driver, format), Format: string(format), Specs: map[string]string{"driver": driver, "snapshot_support": "true"},
			}})
			mustSucceed(t, err)
		}
	}
	return g
}

// createLVMPools creates a volume group with one thin pool for volumes and one for file shares. It
// returns the group's disk.
func createLVMPools(t *testing.T) (disk string) {
	disk = strings.TrimSpace(runCommand(t, "losetup", "-f", "--show", labdisk.New(t, 512<<20)))
	t.Cleanup(func() { runCommand(t, "losetup", "-d", disk) })
	runCommand(t, "vgcreate", "--devices", disk, "labvg", disk)
	t.Cleanup(func() { runCommand(t, "vgremove", "-f", "--devices", disk, "labvg") })
	for _, pool := range []string{"volumes", "shares"} {
		runCommand(t, "lvcreate", "--devices", disk, "-y", "--type", "thin-pool", "-L", "200m", "-n", pool, "labvg")
		runCommand(t, "lvchange", "--devices", disk, "--errorwhenfull", "y", "labvg/"+pool)
	}
	return disk
}

func createBtrfsPool(t *testing.T) (dir string) {
	disk, dir := labdisk.New(t, 512<<20), t.TempDir()
	runCommand(t, "mkfs.btrfs", "-q", disk)
	runCommand(t, "mount", "-o", "loop", disk, dir)
	t.Cleanup(func() { runCommand(t, "umount", dir) })
	return dir
}

// addMembers creates shares and volumes and adds them to the group.
func (g *group) addMembers(members []member) {
	g.Helper()
	api, err := g.cluster.API()
	mustSucceed(g.T, err)
	change := &cairnv1.UpdateGroupRequest{Group: "shop"}
	for _, m := range members {
		g.createMember(api, &m)
		g.members, change.Add = append(g.members, &m), append(change.Add, m.qualifiedName())
		g.logPhase(m.name())
	}
	if len(g.members) == len(members) {
		_, err = api.Groups().CreateGroup(g.Context(), &cairnv1.CreateGroupRequest{Name: change.Group, Members: change.Add})
	} else {
		_, err = api.Groups().UpdateGroup(g.Context(), change)
	}
	mustSucceed(g.T, err)
}

// waitForMoreWrites waits until every member has acknowledged another write.
func (g *group) waitForMoreWrites() {
	g.Helper()
	until := g.writer.written.Load() + 2*int64(len(g.members))
	mustSucceed(g.T, local.Await(g.Context(), "more records", func(context.Context) (bool, error) {
		select {
		case err := <-g.writer.stopped:
			return false, local.Fatal(err)
		default:
			return g.writer.written.Load() >= until, nil
		}
	}))
}

// snapshotAndVerify takes a group snapshot during writes. The snapshot must contain every record up
// to its newest one, and every record acknowledged before the request.
func (g *group) snapshotAndVerify() {
	g.Helper()
	g.writer.startWriting(g.members)
	g.waitForMoreWrites()
	var snapshot cairnv1.GroupSnapshot
	var before int64
	mustSucceed(g.T, local.Await(g.Context(), "a snapshot", func(ctx context.Context) (bool, error) {
		g.snapshotCount++
		before = g.writer.written.Load()
		out, err := g.cluster.Run(ctx, "group", "snapshot", "create", "shop", "--name", fmt.Sprint("at-", g.snapshotCount), "--timeout", "5m", "-o", "json")
		if err == nil {
			return true, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(out, &snapshot)
		}
		g.logPhase(err.Error())
		// Also retry if the node is reported as down, which happens when its server's restart
		// outlasts its lease.
		if !strings.Contains(err.Error(), "you can repeat the command") && !strings.Contains(err.Error(), "which has it, is down") {
			err = local.Fatal(err)
		}
		return false, err
	}))
	g.waitForMoreWrites()
	mustSucceed(g.T, g.writer.stopWriting())
	g.logPhase(fmt.Sprintf("snapshot %s, clients were quiesced for %d ms", snapshot.GetName(), snapshot.GetHeldUs()/1000))
	var records []int64
	for _, memberSnapshot := range snapshot.GetMembers() {
		for _, m := range g.members {
			if m.qualifiedName() == memberSnapshot.GetName() {
				records = append(records, g.readRecordsInSnapshot(m, memberSnapshot.GetSnapshot())...)
			}
		}
	}
	newest, err := validate.InOrder(records)
	if err != nil || newest < before {
		g.Errorf("snapshot %s has %d records up to %d, and %d had been acknowledged before: %v", snapshot.GetName(), len(records), newest, before, err)
	}
	g.logPhase(fmt.Sprintf("the snapshot has %d records", newest))
}

// killerScript wraps zfs and kills the server that runs "zfs snapshot".
const killerScript = `#!/bin/sh
[ "$1" = snapshot ] || exec %s "$@"
kill -s KILL "$PPID"
`

// killOnNextSnapshot arranges for the server to be killed when it next runs "zfs snapshot". At that
// moment its node has paused client I/O. Polling for the pause would not work, because one run of
// nft can outlast it.
func (g *group) killOnNextSnapshot(server *local.Server) {
	g.Helper()
	zfs, err := tool.Find("zfs")
	mustSucceed(g.T, err)
	script := filepath.Join(server.ToolDir(), "killer")
	mustSucceed(g.T, os.MkdirAll(server.ToolDir(), 0o755))
	mustSucceed(g.T, os.WriteFile(script, fmt.Appendf(nil, killerScript, zfs), 0o755))
	// The rename is atomic, so the server never runs a partly written script.
	mustSucceed(g.T, os.Rename(script, filepath.Join(server.ToolDir(), "zfs")))
}

// restartAfterKill waits until the server has been killed, and restarts it. Meanwhile the node's
// kernel keeps serving clients.
func (g *group) restartAfterKill(server *local.Server) error {
	if err := local.Await(g.Context(), server.Name+" to die", func(context.Context) (bool, error) { return !server.Running(), nil }); err != nil {
		return err
	}
	g.logPhase(server.Name + " is dead")
	tables, err := g.nodeForServer(server).Run(g.Context(), tool.Cmd{Name: "nft", Args: []string{"list", "tables"}})
	if err != nil {
		return err
	}
	if !strings.Contains(string(tables.Stdout), "_held") {
		g.Errorf("%s was not quiescing clients when it died: its tables are %q", server.Name, tables.Stdout)
	}
	if err := os.RemoveAll(server.ToolDir()); err != nil {
		return err
	}
	return server.Start()
}

// deleteGroupAndMembers deletes the group and its members. Otherwise the kernel's iSCSI target
// would keep the node's network namespace alive.
func (g *group) deleteGroupAndMembers() {
	g.Helper()
	for _, m := range g.members {
		m.release()
	}
	g.runCLI("group", "delete", "shop", "--with-members", "--snapshots", "--yes")
	g.logPhase("cleanup done")
}

// readRecordsInSnapshot reads the records in a member's snapshot directly from the pool.
func (g *group) readRecordsInSnapshot(m *member, snapshot string) []int64 {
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
		// Use the kernel's device-mapper name for the logical volume.
		device := "/dev/dm-" + strings.TrimSpace(on.Must("lvs", "--devices", g.lvm, "--noheadings", "-o", "lv_kernel_minor", volume))
		if m.isVolume() {
			return g.readVolumeRecords(device)
		}
		root = g.TempDir()
		runCommand(g.T, "mount", "-o", "ro,noload", device, root)
		defer runCommand(g.T, "umount", root)
	}
	if m.isVolume() {
		return g.readVolumeRecords(filepath.Join(root, "disk"))
	}
	entries, err := os.ReadDir(root)
	mustSucceed(g.T, err)
	return recordsFromFileNames(entries)
}
