//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestLabTenantsOnZFS(t *testing.T) {
	// ZFS unmounts an idle snapshot after this many seconds, even if it is exported.
	const expiry = "/sys/module/zfs/parameters/zfs_expire_snapshot"
	old := readFile(t, expiry)
	t.Cleanup(func() { writeFile(t, expiry, old) })
	writeFile(t, expiry, "2")
	testTenants(startTenants(t, 1, "ganesha", "", "shop", "web"), "zfs", func() string {
		return runCommand(t, "zfs", "list", "-H", "-r", "-t", "all", "-o", "name", "labn1")
	})
}

// TestLabTenantsOnLVM uses the kernel's NFS server, which LVM pools need.
func TestLabTenantsOnLVM(t *testing.T) {
	disk := createLVMPools(t)
	pool := fmt.Sprintf("[[pool]]\nname = \"thin\"\ndriver = \"lvm\"\n[pool.lvm]\nvolume_group = \"labvg\"\nthin_pool = \"shares\"\ndisks = [%q]\nfilesystem = \"ext4\"\n", disk)
	testTenants(startTenants(t, 1, "kernel", "nfs_server = \"kernel\"\n"+pool, "shop", "web"), "lvm", func() string {
		return runCommand(t, "lvs", "--devices", disk, "--noheadings", "-o", "lv_name", "labvg")
	})
}

// testTenants mounts the shares of two tenants with the kernel's NFS and SMB clients. The tenants
// have the same addresses, user name and share names, on two VLANs. It then checks that a running
// share server keeps no file system busy that it no longer exports. listObjects lists the pool.
func testTenants(all []*tenant, driver string, listObjects func() string) {
	shop, web := all[0], all[1]
	shop.runCLI("type", "create", "full", "--spec", "driver="+driver, "--spec", "snapshot_support=true", "--spec", "mount_snapshot_support=true",
		"--spec", "revert_to_snapshot_support=true", "--spec", "create_share_from_snapshot_support=true")
	empty := listObjects()
	protocols := []string{"nfs", "smb"}
	ids, mounts := make(map[string]string), make(map[string]*clientMount)
	for _, protocol := range protocols {
		for _, c := range all {
			key := c.project + protocol
			ids[key] = c.createShare(protocol, protocol, "--type", "full").GetId()
			mounts[key] = c.mount(protocol, ids[key])
			mounts[key].write("common")
			mounts[key].write(c.project)
		}
		shop.expectActivity(shop.project, protocol, mounts["shop"+protocol].dir, driver == "lvm")
	}
	for _, m := range mounts {
		m.expectFiles("common", m.project)
	}
	for c, other := range map[*tenant]*tenant{shop: web, web: shop} {
		c.expectNoMount("No such file or directory", "nfs", tenantServer, ids[other.project+"nfs"])
		c.expectNoMount("No such file or directory", "smb", tenantServer, ids[other.project+"smb"])
		for _, protocol := range protocols {
			byName := c.mount(protocol, c.project+"~"+protocol)
			byName.expectFiles("common", c.project)
			byName.unmount()
			c.expectNoMount("No such file or directory", protocol, tenantServer, other.project+"~"+protocol)
		}
	}
	expectSeparateFrames(shop, web)
	shop.logPhase("the tenants are separate")

	for _, protocol := range protocols {
		shop.testSnapshotsAndDelete(protocol, ids["shop"+protocol], mounts["shop"+protocol])
	}
	for _, protocol := range protocols {
		mounts["web"+protocol].expectFiles("common", "web")
		mounts["web"+protocol].unmount()
		web.run(nil, "share", "delete", protocol, "--now", "--yes")
	}
	mustSucceed(shop.T, local.Await(shop.Context(), "an empty pool", func(context.Context) (bool, error) {
		if now := listObjects(); now != empty {
			return false, fmt.Errorf("it has %v", strings.Fields(now))
		}
		return true, nil
	}))
}

// expectSeparateFrames checks that each client has received frames from one sender, its own server.
// Before that, it asks in each VLAN for the addresses of all nodes, none of which may answer.
func expectSeparateFrames(all ...*tenant) {
	for _, c := range all {
		for _, node := range c.net.Nodes[:c.servers] {
			// arping exits with 1 if it gets no reply.
			c.client.Must("sh", "-c", "arping -c 1 -w 2 -I tenant $0; [ $? = 1 ]", node.IPv4.String())
		}
	}
	heardBy := make(map[string]string)
	for _, c := range all {
		senders := regexp.MustCompile(`(\w\w:){5}\w\w`).FindAllString(c.client.Must("nft", "list", "set", "netdev", "tenant", "senders"), -1)
		if len(senders) != 1 || heardBy[senders[0]] != "" {
			c.Fatalf("%s: received frames from %v; want one sender, and none of %v", c.project, senders, heardBy)
		}
		heardBy[senders[0]] = c.project
	}
}

// testSnapshotsAndDelete mounts a snapshot and a clone beside their share, which is named after its
// protocol. It reverts and deletes the share while the client has a file open.
func (c *tenant) testSnapshotsAndDelete(protocol, id string, m *clientMount) {
	name := protocol
	var snapshot cairnv1.Snapshot
	c.run(&snapshot, "snapshot", "create", name, "before")
	open := m.create("later")

	past := c.mountSnapshot(protocol, id, &snapshot)
	past.expectFiles("common", c.project)
	clone := c.mount(protocol, c.createShare("clone", protocol, "--from-snapshot", name+"/before").GetId())
	clone.write("cloned")
	clone.expectFiles("common", c.project, "cloned")
	m.expectFiles("common", c.project, "later")

	c.run(nil, "share", "revert", name, "before", "--yes")
	_ = open.Close() // The file no longer exists.
	m.unmount()
	m = c.mount(protocol, id)
	m.expectFiles("common", c.project)
	open = m.create("reverted")
	clone.expectFiles("common", c.project, "cloned")

	c.run(nil, "share", "delete", "clone", "--now", "--yes")
	m.expectFiles("common", c.project, "reverted")
	c.run(nil, "share", "delete", name, "--snapshots", "--now", "--yes")
	_ = open.Close()
	for _, m := range []*clientMount{m, past, clone} {
		m.unmount()
	}
}

// mountSnapshot mounts a snapshot of the share that is named after its protocol.
func (c *tenant) mountSnapshot(protocol, share string, snapshot *cairnv1.Snapshot) (m *clientMount) {
	c.Helper()
	id, options := snapshot.GetId(), "ro"
	if protocol == "nfs" {
		// The client's rule changes an export whose root ZFS has unmounted.
		c.run(nil, "snapshot", "allow", protocol, snapshot.GetName(), "ip", "10.9.0.3")
		mustSucceed(c.T, local.Await(c.Context(), "ZFS to unmount its snapshots", func(context.Context) (bool, error) {
			return !strings.Contains(readFile(c.T, "/proc/self/mounts"), "/.zfs/snapshot/"), nil
		}))
		c.run(nil, "snapshot", "allow", protocol, snapshot.GetName(), "ip", tenantClient)
	} else {
		taken, err := time.Parse(time.RFC3339, snapshot.GetCreatedAt())
		mustSucceed(c.T, err)
		id, options = share, taken.UTC().Format("ro,snapshot=@GMT-2006.01.02-15.04.05")
	}
	// No command waits for the export of a previous version.
	mustSucceed(c.T, local.Await(c.Context(), "the snapshot's export", func(context.Context) (_ bool, err error) {
		m, err = c.tryMount(protocol, tenantServer, id, options)
		return err == nil, err
	}))
	return m
}

// TestLabTenantsMove moves one of two share servers to another node while its clients have files
// open. The SMB client continues, and the NFS client mounts again, because the file handles of
// Ganesha do not survive a move.
func TestLabTenantsMove(t *testing.T) {
	all := startTenants(t, 2, "ganesha", "", "shop", "web")
	shop, web := all[0], all[1]
	shop.runCLI("pool", "freeze", "n2/data")
	staying := web.mount("nfs", web.createShare("nfs", "nfs").GetId())
	untouched := staying.create("open")
	share := shop.createShare("nfs", "nfs")
	nfs, smb := shop.mount("nfs", share.GetId()), shop.mount("smb", shop.createShare("smb", "smb").GetId(), "hard", "echo_interval=5")
	nfs.create("open")
	open := smb.create("open")

	shop.runCLI("pool", "thaw", "n2/data")
	shop.runCLI("share-server", "move", share.GetServer(), "--to", "n2", "--timeout", "5m")
	if node := shop.getShareServer(share).GetNode(); node != "n2" {
		t.Fatalf("the server is on %s after its move to n2", node)
	}
	for project, file := range map[string]*os.File{"shop": open, "web": untouched} {
		_, err := file.WriteAt([]byte(project), 0)
		mustSucceed(t, err)
	}
	nfs.unmount() // Ganesha's file handles do not survive a move.
	for _, m := range []*clientMount{shop.mount("nfs", share.GetId()), smb, staying} {
		m.write("later")
		m.expectFiles("open", "later")
	}
	// The server has kept its MAC address.
	expectSeparateFrames(shop, web)
	mustSucceed(t, local.Await(t.Context(), "n1 to keep only the share that stays", func(context.Context) (bool, error) {
		if datasets := shop.listDatasets("labn1"); len(datasets) != 2 {
			return false, fmt.Errorf("it has %v", datasets)
		}
		return true, nil
	}))
}
