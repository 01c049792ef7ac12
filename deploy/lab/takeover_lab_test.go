//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/deploy/lab/oldcloud"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLabTakeover takes over datasets and logical volumes that were created with the commands of
// Manila's ZFS driver and Cinder's LVM driver.
func TestLabTakeover(t *testing.T) {
	old := oldcloud.New(t)
	old.StopBackends()
	old.Manila["shares"] = old.Manila["shares"][:1] // The other share would only add time.
	for key, value := range old.Env() {
		t.Setenv(key, value)
	}
	disk := createCinderVolumes(t)
	config := fmt.Sprintf(`
[openstack]
[[pool]]
name = "thin"
driver = "lvm"
over_subscription_percent = 2000
lvm = { volume_group = "cinder", thin_pool = "cinder-pool", disks = [%[1]q] }
[[pool]]
name = "thick"
driver = "lvm"
lvm = { volume_group = "cinder", disks = [%[1]q] }
`, disk)
	o := newOperatorWithConfig(t, 4<<30, config)
	api, err := o.cluster.API()
	mustSucceed(t, err)
	ca, err := o.cluster.CA()
	mustSucceed(t, err)
	successor := oldcloud.NewSuccessor(t, api, ca, o.cluster.Servers()[0].HTTPAddress())
	t.Run("manila", func(t *testing.T) { (&operator{t, o.cluster}).takeOverShares(successor) })
	t.Run("cinder", func(t *testing.T) { (&operator{t, o.cluster}).takeOverVolumes(successor, disk) })
}

func (o *operator) takeOverShares(successor *oldcloud.Successor) {
	dataset := "labone/" + oldcloud.Dataset
	runCommand(o.T, "zfs", "create", "-o", "quota=1G", "-o", "readonly=off", dataset)
	file := filepath.Join(strings.TrimSpace(runCommand(o.T, "zfs", "get", "-Hp", "-o", "value", "mountpoint", dataset)), "file")
	for _, tag := range []string{oldcloud.OlderTag, oldcloud.NewerTag} {
		writeFile(o.T, file, tag)
		runCommand(o.T, "zfs", "snapshot", dataset+"@"+tag)
	}
	writeFile(o.T, file, "today")
	runCommand(o.T, "zfs", "set", "sharenfs=rw=192.0.2.7,no_root_squash", dataset)
	assertContains(o.T, runCommand(o.T, "exportfs", "-s"), "192.0.2.7")
	guids := func() string {
		return runCommand(o.T, "zfs", "list", "-Hpr", "-t", "all", "-o", "guid", "-s", "guid", "labone")
	}
	before := guids()

	o.runCLI("type", "create", oldcloud.ShareType, "--spec", "snapshot_support=true")
	o.Log(o.runCLI("takeover", "manila", "--pool", oldcloud.ManilaHost+"=n1/one"))
	if after := guids(); after != before {
		o.Errorf("GUIDs of the datasets and snapshots:\n%s\nbefore the takeover:\n%s", after, before)
	}
	o.expectListed(successor, "/share/v2/shares", oldcloud.Share, oldcloud.ShareProject, "tempest-tempest-share-name-137091193")
	o.expectListed(successor, "/share/v2/snapshots", oldcloud.OlderShareSnapshot, oldcloud.NewerShareSnapshot)

	share := o.getShare(oldcloud.Share)
	dataset = "labone/" + share.GetReplicas()[0].GetId()
	if got := o.readDatasetFile(dataset, "") + " " + o.readDatasetFile(dataset, ".zfs/snapshot/"+oldcloud.OlderShareSnapshot); got != "today "+oldcloud.OlderTag {
		o.Errorf("content of the share and its older snapshot: %q", got)
	}
	if exports := runCommand(o.T, "exportfs", "-s"); strings.Contains(exports, "192.0.2.7") || !strings.Contains(exports, "127.0.0.0/8") {
		o.Errorf("want only the exports of Cairn's rules, got:\n%s", exports)
	}
	if got := runCommand(o.T, "zfs", "list", "-Hp", "-o", "quota,refquota,sharenfs", dataset); got != "0\t1073741824\toff\n" {
		o.Errorf("quota, refquota and sharenfs: %q", got)
	}
}

// createCinderVolumes creates a volume group that has no room for a copy of any of its volumes.
// Each volume and snapshot starts with its ID.
func createCinderVolumes(t *testing.T) (disk string) {
	disk = strings.TrimSpace(runCommand(t, "losetup", "-f", "--show", labdisk.New(t, 1300<<20)))
	t.Cleanup(func() { runCommand(t, "losetup", "-d", disk) })
	lvm := func(name string, args ...string) { runCommand(t, name, append(args, "--devices", disk)...) }
	write := func(name, text string) {
		f, err := os.OpenFile("/dev/cinder/"+name, os.O_WRONLY|os.O_SYNC, 0)
		mustSucceed(t, err)
		_, err = f.WriteString(text)
		mustSucceed(t, err)
		mustSucceed(t, f.Close())
	}
	lvm("vgcreate", "cinder", disk)
	t.Cleanup(func() { lvm("vgremove", "-f", "cinder") })
	lvm("lvcreate", "-T", "-L", "200m", "cinder/cinder-pool")
	volume := "volume-" + oldcloud.Volume
	lvm("lvcreate", "-T", "-V", "1g", "-n", volume, "cinder/cinder-pool")
	for _, id := range []string{oldcloud.OlderVolumeSnapshot, oldcloud.NewerVolumeSnapshot} {
		write(volume, id)
		lvm("lvcreate", "--name", "_snapshot-"+id, "--snapshot", "cinder/"+volume)
	}
	write(volume, oldcloud.Volume)
	lvm("lvcreate", "--name", oldcloud.CloneName, "--snapshot", "cinder/"+volume)
	lvm("lvchange", "-a", "y", "--yes", "-k", "n", "cinder/"+oldcloud.CloneName)
	write(oldcloud.CloneName, oldcloud.Clone)
	lvm("lvcreate", "-n", "volume-"+oldcloud.ThickVolume, "cinder", "-L", "1g")
	write("volume-"+oldcloud.ThickVolume, oldcloud.ThickVolume)
	return disk
}

func (o *operator) takeOverVolumes(successor *oldcloud.Successor, disk string) {
	uuids := func() string {
		return runCommand(o.T, "lvs", "--devices", disk, "-o", "lv_uuid", "-O", "lv_uuid", "cinder")
	}
	before := uuids()
	command := []string{"takeover", "cinder", "--pool", oldcloud.ThinHost + "=n1/thin", "--pool", oldcloud.ThickHost + "=n1/thick"}

	// The kernel's iSCSI target holds a volume open in this way.
	busy := "/dev/cinder/" + oldcloud.CloneName
	holder, err := os.OpenFile(busy, os.O_RDWR|os.O_EXCL, 0)
	mustSucceed(o.T, err)
	ctx, cancel := context.WithTimeout(o.Context(), 5*time.Minute)
	defer cancel()
	_, runErr := o.cluster.Run(ctx, command...)
	_, err = os.Stat(busy)
	mustSucceed(o.T, holder.Close())
	exit, ok := errors.AsType[*tool.ExitError](runErr)
	if !ok {
		o.Fatalf("with a volume in use: %v", runErr)
	}
	if exit.Code != 5 || strings.Count(string(exit.Stdout), "NOT TAKEN OVER") != 1 || err != nil {
		o.Fatalf("want only the volume that is in use to stay as it is; its device: %v\n%s%v", err, exit.Stdout, exit)
	}
	o.Log(o.runCLI(command...))

	if after := uuids(); after != before {
		o.Errorf("UUIDs of the logical volumes:\n%s\nbefore the takeover:\n%s", after, before)
	}
	o.expectListed(successor, "/volume/v3/volumes", oldcloud.Volume, oldcloud.Clone, oldcloud.ThickVolume, oldcloud.VolumeProject, "Volume-1461985126")
	o.expectListed(successor, "/volume/v3/snapshots", oldcloud.OlderVolumeSnapshot, oldcloud.NewerVolumeSnapshot)
	for _, id := range []string{oldcloud.Volume, oldcloud.Clone, oldcloud.ThickVolume} {
		o.expectVolumeStartsWith(id, id)
	}
	o.runCLI("volume", "revert", oldcloud.Volume, oldcloud.OlderVolumeSnapshot, "--yes")
	o.expectVolumeStartsWith(oldcloud.Volume, oldcloud.OlderVolumeSnapshot)
}

func (o *operator) getShare(id string) *cairnv1.Share {
	o.Helper()
	api, err := o.cluster.API()
	mustSucceed(o.T, err)
	response, err := api.Shares().GetShare(o.Context(), &cairnv1.GetShareRequest{Share: id})
	mustSucceed(o.T, err)
	return response.GetShare()
}

func (o *operator) expectVolumeStartsWith(id, want string) {
	o.Helper()
	f, err := os.Open("/dev/cinder/" + o.getShare(id).GetReplicas()[0].GetId())
	mustSucceed(o.T, err)
	got := make([]byte, len(want))
	_, err = io.ReadFull(f, got)
	mustSucceed(o.T, f.Close())
	if err != nil || string(got) != want {
		o.Errorf("volume %s starts with %q (%v), want %q", id, got, err, want)
	}
}

// expectListed checks that a list of Cairn's Manila or Cinder API contains the words.
func (o *operator) expectListed(successor *oldcloud.Successor, collection string, words ...string) {
	o.Helper()
	body := successor.Get(o.T, collection+"/detail?all_tenants=1")
	for _, word := range words {
		assertContains(o.T, body, word)
	}
}
