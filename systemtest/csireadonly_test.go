package systemtest

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/cairn-storage/cairn/internal/testkit/csitest"
)

func TestCSIReadOnlyDeviceRejectsWrites(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web")
		v := s.Create(csitest.Claim{Name: "raw", MiB: 16, Capability: csitest.Capability(csitest.SingleNode, "block"), Class: unreplicated()})
		csitest.Must(t, csitest.WriteFile(node.Mount(v), "first"))
		csitest.ExpectError(t, node.Publish(v, "a", true), codes.FailedPrecondition, "both read-only and writable")
		csitest.Must(t, errors.Join(node.Unpublish(v, csitest.Pod), node.Publish(v, "a", true)))
		// The kubelet binds each target once more, which makes that mount writable.
		mapped := node.Dir + "/mapped"
		csitest.Must(t, errors.Join(os.WriteFile(mapped, nil, 0o600), syscall.Mount(node.TargetPath(v, "a"), mapped, "", syscall.MS_BIND, ""),
			syscall.Mount("", mapped, "", syscall.MS_BIND|syscall.MS_REMOUNT, ""), node.Publish(v, "b", true), syscall.Unmount(mapped, 0)))
		csitest.ExpectError(t, node.Publish(v, csitest.Pod, false), codes.FailedPrecondition, "both read-only and writable")
		for _, pod := range []string{"a", "b"} {
			if csitest.WriteFile(node.TargetPath(v, pod), "changed") == nil {
				t.Errorf("pod %s can write", pod)
			}
			csitest.ExpectFile(t, node.TargetPath(v, pod), "first")
			csitest.Must(t, node.Unpublish(v, pod))
		}
		csitest.Must(t, csitest.WriteFile(node.Mount(v), "second"))
		csitest.Must(t, errors.Join(node.Unpublish(v, csitest.Pod), node.Publish(v, csitest.Pod, true)))
		node.Unmount(v)
		// The next volume usually gets the same device, and cannot be formatted if that is read-only.
		next := s.Create(csitest.Claim{Name: "next", MiB: 16, Capability: csitest.Capability(csitest.SingleNode, ""), Class: unreplicated()})
		node.Mount(next)
		node.Unmount(next)
	})
}

// The snapshot is taken while the file system is mounted, so its journal must be replayed.
func TestCSIMountsRestoredVolumeReadOnly(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web")
		claim := csitest.Claim{Name: "source", MiB: 32, Capability: csitest.Capability(csitest.SingleNode, ""), Class: unreplicated()}
		source := s.Create(claim)
		csitest.Must(t, csitest.WriteFile(node.Mount(source)+"/file", "text"))
		claim.Name, claim.Snapshot = "copy", s.Snapshot(source, "hot")
		v := s.Create(claim)
		attached, err := s.ControllerPublishVolume(t.Context(), &csi.ControllerPublishVolumeRequest{VolumeId: v.ID, NodeId: node.ID, VolumeCapability: v.Capability, Readonly: true})
		csitest.Must(t, err)
		_, err = node.NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{
			VolumeId: v.ID, StagingTargetPath: node.StagingPath(v), VolumeCapability: v.Capability, PublishContext: attached.GetPublishContext(),
		})
		csitest.Must(t, err)
		csitest.ExpectFile(t, node.StagingPath(v)+"/file", "text")
		if level := s.show(v).GetAttachments()[0].GetLevel(); level != "ro" {
			t.Errorf("the attachment has the level %s", level)
		}
		node.Unmount(v)
		node.Unmount(source)
	})
}

// For the modes [ReadOnlyMany, ReadWriteMany], the attacher passes the second and the kubelet the
// first.
func TestCSIClaimWithSeveralModesIsWritable(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		s.mustRun(nil, "type", "create", "shared", "--format", "block", "--spec", "multiattach=true")
		node := s.StartNode("web1")
		v := s.Create(csitest.Claim{Name: "raw", MiB: 16, Capability: csitest.Capability(csitest.ReadWriteMany, "block"), Class: map[string]string{"type": "shared"}})
		csitest.Must(t, node.Attach(v))
		v.Capability = csitest.Capability(csitest.ReadOnlyMany, "block")
		csitest.Must(t, node.Stage(v))
		csitest.Must(t, node.Publish(v, csitest.Pod, false))
		csitest.Must(t, csitest.WriteFile(node.TargetPath(v, csitest.Pod), "data"))
		node.Unmount(v)
	})
}
