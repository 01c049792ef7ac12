//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	"github.com/cairn-storage/cairn/rpc/attach"
)

// csiHost is a Kubernetes node, without Kubernetes, and a server for all four protocols.
type csiHost struct {
	*operator
	*csitest.Controller
	node *csitest.Node
}

// TestLabCSI runs the CSI driver's node calls on the kernel's NBD, iSCSI, NFS and SMB clients.
func TestLabCSI(t *testing.T) {
	startInitiator(t)
	runCommand(t, "modprobe", "-a", "nbd", "target_core_iblock")
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err != nil {
		runCommand(t, "mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
	}
	o := newOperatorWithConfig(t, 1<<30, "[iscsi]\nserver = \"lio\"\n[smb]\n")
	config := filepath.Join(t.TempDir(), "kubernetes.toml")
	o.runCLI("user", "create", "kubernetes", "--role", "member", "--project", "kubernetes", "--out", config)
	for protocol, test := range map[string]func(*csiHost, csitest.Volume, string){
		"nbd": (*csiHost).testNBD, "iscsi": (*csiHost).testISCSI, "nfs": (*csiHost).testNFS, "smb": (*csiHost).testSMB,
	} {
		t.Run(protocol, func(t *testing.T) {
			h := &csiHost{operator: &operator{t, o.cluster}, Controller: csitest.StartController(t, config)}
			h.node = h.StartNode("web1", "--in-pod", "--zone=a")
			claim := csitest.Claim{Name: protocol, MiB: 32, Capability: csitest.Capability(csitest.SingleNode, ""), Class: map[string]string{"protocol": protocol, "type": "volume"}}
			if protocol == "nfs" || protocol == "smb" {
				claim.Capability = csitest.Capability(csitest.ReadWriteMany, "")
				claim.Class = map[string]string{"protocol": protocol, "uid": "1000", "gid": "2000", "mode": "0770"}
			}
			v := h.Create(claim)
			dir := h.node.Mount(v)
			h.node.Kill()
			mustSucceed(t, csitest.WriteFile(dir+"/file", "data"))
			h.node.Start()
			mustSucceed(t, h.node.Stage(v))
			mustSucceed(t, h.node.Publish(v, "reader", true))
			csitest.ExpectFile(t, h.node.TargetPath(v, "reader")+"/file", "data")
			mustSucceed(t, h.node.Unpublish(v, "reader"))
			h.node.Expand(v, 64)
			h.node.ExpectSize(v, 64)
			test(h, v, dir)

			// The server rejects a node that still has the mount, and the node can remove it.
			mustSucceed(t, h.node.Detach(v))
			if protocol != "smb" { // A hard SMB mount waits for a new login.
				if err := csitest.WriteFile(dir+"/file", "late"); err == nil {
					t.Error("a write succeeds after the volume is unpublished")
				}
			}
			mustSucceed(t, h.node.Unpublish(v, csitest.Pod))
			csitest.Eventually(t, func() error { return h.node.Unstage(v) })
			csitest.ExpectFile(t, h.node.Mount(v)+"/file", "data")
			h.node.Unmount(v)
			h.Delete(v)
		})
	}
}

func (h *csiHost) findDevice(v csitest.Volume, prefix string) string {
	device, err := attach.Find(v.ID)
	if err != nil || !strings.HasPrefix(device, prefix) {
		h.Fatalf("the device is %q (%v), want %s", device, err, prefix)
	}
	return device
}

// testNBD kills the relay. The write waits until the plugin has started another one.
func (h *csiHost) testNBD(v csitest.Volume, dir string) {
	h.findDevice(v, "/dev/nbd")
	assertContains(h.operator.T, readFile(h.operator.T, fmt.Sprintf("/proc/%d/cgroup", h.node.Relays()[v.ID])), "0::/cairn-relays")
	mustSucceed(h.operator.T, syscall.Kill(h.node.Relays()[v.ID], syscall.SIGKILL))
	mustSucceed(h.operator.T, csitest.WriteFile(dir+"/other", "after the relay was killed"))
}

// testISCSI builds a device-mapper device on the disk, as multipathd does.
func (h *csiHost) testISCSI(v csitest.Volume, _ string) {
	t, device := h.operator.T, h.findDevice(v, "/dev/sd")
	mustSucceed(t, errors.Join(h.node.Unpublish(v, csitest.Pod), syscall.Unmount(h.node.StagingPath(v), 0)))
	runCommand(t, "dmsetup", "create", "mpatha", "--table", fmt.Sprintf("0 2048 linear %s 0", device))
	csitest.ExpectError(t, h.node.Stage(v), codes.FailedPrecondition, "/etc/multipath.conf")
	runCommand(t, "dmsetup", "remove", "--retry", "mpatha")
	h.node.Mount(v)
	writeFile(t, filepath.Join("/sys/block", filepath.Base(device), "device/timeout"), "5")
	(&iscsiHost{lan: &lan{operator: h.operator}}).setRecoveryTimeout(5)
}

func (h *csiHost) expectOwner(dir string) {
	var stat syscall.Stat_t
	if err := syscall.Stat(dir, &stat); err != nil || stat.Uid != 1000 || stat.Gid != 2000 || stat.Mode&0o777 != 0o770 {
		h.Errorf("the share belongs to %d:%d with the mode %o (%v)", stat.Uid, stat.Gid, stat.Mode, err)
	}
}

// testNFS removes a hard mount whose server does not respond.
func (h *csiHost) testNFS(v csitest.Volume, dir string) {
	t := h.operator.T
	h.expectOwner(dir)
	assertContains(t, readFile(t, "/proc/self/mounts"), ",hard,")
	assertContains(t, readFile(t, "/proc/self/mounts"), ",nosharecache,") // The forced unmount must spare other shares.
	runCommand(t, "nft", "add table inet lost; add chain inet lost input { type filter hook input priority 0; }; add rule inet lost input tcp dport 2049 drop")
	health := h.node.Health(v)
	err := errors.Join(h.node.Unpublish(v, csitest.Pod), h.node.Unstage(v))
	runCommand(t, "nft", "delete table inet lost")
	if mustSucceed(t, err); health != "ServerNotResponding" || strings.Contains(readFile(t, "/proc/self/mounts"), h.node.Dir) {
		t.Errorf("without a server, the health is %q, and the mounts are:\n%s", health, readFile(t, "/proc/self/mounts"))
	}
	h.node.Mount(v)
}

func (h *csiHost) testSMB(v csitest.Volume, dir string) {
	h.expectOwner(dir)
	// A mount that fails must not reveal the password among its options.
	v.Capability = csitest.Capability(csitest.ReadWriteMany, "", "nonsense")
	mustSucceed(h.operator.T, errors.Join(h.node.Unpublish(v, csitest.Pod), h.node.Unstage(v)))
	if err := h.node.Stage(v); err == nil || strings.Contains(err.Error()+h.node.Log(), "password=") {
		h.Errorf("got %v, and the log has:\n%s", err, h.node.Log())
	}
	v.Capability = csitest.Capability(csitest.ReadWriteMany, "")
	h.node.Mount(v)
}
