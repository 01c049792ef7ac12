package csitest

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"

	"github.com/cairn-storage/cairn/rpc/attach"
)

// Controller is a controller plugin.
type Controller struct {
	*Plugin
	csi.ControllerClient
	csi.GroupControllerClient
	clientFile string
}

// StartController starts a controller plugin with a client configuration.
func StartController(t *testing.T, clientFile string) *Controller {
	t.Helper()
	p := startPlugin(t, "controller", "--config", clientFile)
	return &Controller{p, csi.NewControllerClient(p.Conn), csi.NewGroupControllerClient(p.Conn), clientFile}
}

// Access modes.
const (
	SingleNode    = csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	SinglePod     = csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER
	ReadOnlyMany  = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	ReadWriteMany = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
)

// Capability returns the capability for a file system, or for a raw device if that is "block".
func Capability(mode csi.VolumeCapability_AccessMode_Mode, fileSystem string, flags ...string) *csi.VolumeCapability {
	c := &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: fileSystem, MountFlags: flags}},
	}
	if fileSystem == "block" {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return c
}

// Claim describes a volume to create.
type Claim struct {
	Name       string
	MiB        int64
	Capability *csi.VolumeCapability
	Class      map[string]string
	// Snapshot and Clone are the IDs of the source; at most one is set.
	Snapshot, Clone string
}

// Request returns the request that creates the claim's volume.
func (c Claim) Request() *csi.CreateVolumeRequest {
	request := &csi.CreateVolumeRequest{
		Name: c.Name, CapacityRange: &csi.CapacityRange{RequiredBytes: c.MiB << 20}, VolumeCapabilities: []*csi.VolumeCapability{c.Capability}, Parameters: c.Class,
	}
	switch {
	case c.Snapshot != "":
		request.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: c.Snapshot}}}
	case c.Clone != "":
		request.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: c.Clone}}}
	}
	return request
}

// Volume is a persistent volume.
type Volume struct {
	ID         string
	Capability *csi.VolumeCapability
	Context    map[string]string
}

// Create creates a volume.
func (c *Controller) Create(claim Claim) Volume {
	c.T.Helper()
	created, err := c.CreateVolume(c.T.Context(), claim.Request())
	Must(c.T, err)
	return Volume{created.GetVolume().GetVolumeId(), claim.Capability, created.GetVolume().GetVolumeContext()}
}

// Delete deletes a volume.
func (c *Controller) Delete(v Volume) {
	c.T.Helper()
	_, err := c.DeleteVolume(c.T.Context(), &csi.DeleteVolumeRequest{VolumeId: v.ID})
	Must(c.T, err)
}

// Snapshot takes a snapshot, and returns its ID.
func (c *Controller) Snapshot(v Volume, name string) string {
	c.T.Helper()
	created, err := c.CreateSnapshot(c.T.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: v.ID, Name: name})
	Must(c.T, err)
	return created.GetSnapshot().GetSnapshotId()
}

// Node is a node plugin.
type Node struct {
	*Plugin
	csi.NodeClient
	ID, Dir    string
	controller *Controller
	published  sync.Map // publish contexts by volume ID
}

// StartNode starts a node plugin, and waits until it has registered. When the test ends, it removes
// the mounts, relays and devices that remain.
func (c *Controller) StartNode(id string, flags ...string) *Node {
	c.T.Helper()
	n := &Node{ID: id, Dir: c.T.TempDir(), controller: c}
	c.T.Cleanup(n.removeRemains)
	n.Plugin = startPlugin(c.T, append([]string{"node", "--config", c.clientFile, "--node-id", id, "--state-dir", filepath.Join(n.Dir, "state")}, flags...)...)
	n.NodeClient = csi.NewNodeClient(n.Conn)
	_, err := n.NodeGetInfo(c.T.Context(), &csi.NodeGetInfoRequest{})
	Must(c.T, err)
	return n
}

// Relays returns the process IDs of the node's relays by volume.
func (n *Node) Relays() map[string]int {
	relays := make(map[string]int)
	paths, _ := filepath.Glob("/proc/[0-9]*/cmdline") // The pattern is valid.
	for _, path := range paths {
		if line, err := os.ReadFile(path); err == nil && bytes.HasPrefix(line, []byte(n.Dir+"/")) {
			relays[strings.Split(string(line), "\x00")[3]], _ = strconv.Atoi(filepath.Base(filepath.Dir(path)))
		}
	}
	return relays
}

// removeRemains kills the relays first. An unmount could otherwise wait for a server that is gone.
func (n *Node) removeRemains() {
	t, relays := n.controller.T, n.Relays()
	for _, pid := range relays {
		_ = syscall.Kill(pid, syscall.SIGKILL) // It may have exited by itself.
	}
	mounts, err := mountinfo.GetMounts(mountinfo.PrefixFilter(n.Dir))
	Must(t, err)
	for _, m := range mounts {
		Must(t, syscall.Unmount(m.Mountpoint, syscall.MNT_DETACH))
	}
	staged, _ := os.ReadDir(filepath.Join(n.Dir, "staging")) // There may be none.
	for _, volume := range staged {
		if err := attach.Disconnect(context.Background(), volume.Name()); err != nil {
			t.Error(err)
		}
	}
}

// StagingPath returns where the node stages a volume.
func (n *Node) StagingPath(v Volume) string { return filepath.Join(n.Dir, "staging", v.ID) }

// TargetPath returns where the node publishes a volume for a pod.
func (n *Node) TargetPath(v Volume, pod string) string {
	return filepath.Join(n.Dir, "pods", pod, v.ID)
}

// Attach publishes a volume to the node.
func (n *Node) Attach(v Volume) error {
	response, err := n.controller.ControllerPublishVolume(n.T.Context(), &csi.ControllerPublishVolumeRequest{VolumeId: v.ID, NodeId: n.ID, VolumeCapability: v.Capability})
	if err == nil {
		n.published.Store(v.ID, response.GetPublishContext())
	}
	return err
}

func (n *Node) publishContext(v Volume) map[string]string {
	stored, _ := n.published.Load(v.ID)
	values, _ := stored.(map[string]string)
	return values
}

// Detach unpublishes a volume from the node.
func (n *Node) Detach(v Volume) error {
	_, err := n.controller.ControllerUnpublishVolume(n.T.Context(), &csi.ControllerUnpublishVolumeRequest{VolumeId: v.ID, NodeId: n.ID})
	return err
}

// Stage stages a volume.
func (n *Node) Stage(v Volume) error {
	_, err := n.NodeStageVolume(n.T.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: v.ID, StagingTargetPath: n.StagingPath(v), VolumeCapability: v.Capability, VolumeContext: v.Context, PublishContext: n.publishContext(v),
	})
	return err
}

// Unstage unstages a volume.
func (n *Node) Unstage(v Volume) error {
	_, err := n.NodeUnstageVolume(n.T.Context(), &csi.NodeUnstageVolumeRequest{VolumeId: v.ID, StagingTargetPath: n.StagingPath(v)})
	return err
}

// Publish publishes a volume for a pod.
func (n *Node) Publish(v Volume, pod string, isReadOnly bool) error {
	_, err := n.NodePublishVolume(n.T.Context(), &csi.NodePublishVolumeRequest{
		VolumeId: v.ID, StagingTargetPath: n.StagingPath(v), TargetPath: n.TargetPath(v, pod), VolumeCapability: v.Capability, VolumeContext: v.Context, Readonly: isReadOnly,
		PublishContext: n.publishContext(v),
	})
	return err
}

// Unpublish unpublishes a volume from a pod.
func (n *Node) Unpublish(v Volume, pod string) error {
	_, err := n.NodeUnpublishVolume(n.T.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: v.ID, TargetPath: n.TargetPath(v, pod)})
	return err
}

// Pod is the pod for which Mount publishes volumes.
const Pod = "pod"

// Mount attaches, stages and publishes a volume, and returns its path in Pod.
func (n *Node) Mount(v Volume) string {
	n.T.Helper()
	Must(n.T, n.Attach(v))
	Must(n.T, n.Stage(v))
	Must(n.T, n.Publish(v, Pod, false))
	return n.TargetPath(v, Pod)
}

// Unmount reverses Mount.
func (n *Node) Unmount(v Volume) {
	n.T.Helper()
	Must(n.T, n.Unpublish(v, Pod))
	Must(n.T, n.Unstage(v))
	Must(n.T, n.Detach(v))
}

// Expand extends a mounted volume.
func (n *Node) Expand(v Volume, mib int64) {
	n.T.Helper()
	size := &csi.CapacityRange{RequiredBytes: mib << 20}
	_, err := n.controller.ControllerExpandVolume(n.T.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: v.ID, CapacityRange: size})
	Must(n.T, err)
	_, err = n.NodeExpandVolume(n.T.Context(), &csi.NodeExpandVolumeRequest{
		VolumeId: v.ID, VolumePath: n.TargetPath(v, Pod), StagingTargetPath: n.StagingPath(v), CapacityRange: size,
	})
	Must(n.T, err)
}

// ExpectSize fails the test unless a mounted volume reports that size, less up to a quarter for the
// file system's own use.
func (n *Node) ExpectSize(v Volume, mib int64) {
	n.T.Helper()
	stats, err := n.NodeGetVolumeStats(n.T.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: v.ID, VolumePath: n.TargetPath(v, Pod)})
	Must(n.T, err)
	if total := stats.GetUsage()[0].GetTotal() >> 20; total > mib || total < mib*3/4 {
		n.T.Errorf("volume %s has %d MiB, want about %d", v.ID, total, mib)
	}
}

// Health returns the node's reason why a mounted volume is not healthy, or "".
func (n *Node) Health(v Volume) string {
	n.T.Helper()
	response, err := n.NodeGetVolumeHealth(n.T.Context(), &csi.NodeGetVolumeHealthRequest{VolumeId: v.ID, VolumePublishPath: n.TargetPath(v, Pod)})
	Must(n.T, err)
	for _, entry := range response.GetVolumeHealth().GetHealthStatuses() {
		return entry.GetReason()
	}
	return ""
}

// WriteFile writes a file durably. The path may also be a device.
func WriteFile(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = file.WriteString(text)
	return err
}

// ExpectFile fails the test unless a file or device starts with that text.
func ExpectFile(t *testing.T, path, text string) {
	t.Helper()
	file, err := os.Open(path)
	Must(t, err)
	defer file.Close()
	got := make([]byte, len(text))
	if _, err := file.ReadAt(got, 0); err != nil || string(got) != text {
		t.Errorf("%s starts with %.80q (%v), want %.80q", path, got, err, text)
	}
}
