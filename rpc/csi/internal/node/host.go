package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// connectTimeout bounds the creation of a device.
const connectTimeout = 45 * time.Second

// Host connects volumes as devices of the machine. The relays of NBD volumes carry the data, so
// they run from copies of the program and its configuration, and outside the plugin's container.
type Host struct {
	// StateDir holds those copies. It has the same path on the host and in the container.
	StateDir string
	// IsInContainer is set if the plugin runs in a container that shares the host's process IDs.
	IsInContainer bool

	nvmeSupport atomic.Pointer[string] // caches describeNVMe, which searches the kernel's symbols
}

func (h *Host) program() string    { return filepath.Join(h.StateDir, "cairn") }
func (h *Host) configPath() string { return filepath.Join(h.StateDir, "config.toml") }

// InstallProgram copies this executable to the state directory. Running relays keep the old one.
func (h *Host) InstallProgram() error {
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		return fmt.Errorf("program for relays: %w", err)
	}
	return replaceFile(h.program(), program, 0o700)
}

// InstallConfig stores the configuration that relays read when they cannot reach the cluster.
func (h *Host) InstallConfig(config client.Config) error {
	return replaceFile(h.configPath(), config.TOML(), 0o600)
}

// replaceFile atomically replaces a file that differs. It needs no fsync: no relay survives a power
// failure, and the plugin compares the file again when it starts.
func replaceFile(path string, data []byte, mode fs.FileMode) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		err = os.WriteFile(path+".new", data, mode)
	}
	if err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		_ = os.Remove(path + ".new") // On a full disk, the incomplete copy would use the last space.
		return fmt.Errorf("state directory: %w", err)
	}
	return nil
}

// initiatorName returns the host's iSCSI name, or "" if open-iscsi is not installed.
func (h *Host) initiatorName() (string, error) {
	root := "/"
	if h.IsInContainer {
		root = "/proc/1/root"
	}
	name, err := disk.InitiatorName(root)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, disk.ErrNoInitiatorName) {
		return "", nil
	}
	return name, err
}

// describeNVMe returns the value of plugin.Node.NVMe. It loads no module, because most clusters
// have no volume over NVMe.
func (h *Host) describeNVMe(ctx context.Context) (string, error) {
	if known := h.nvmeSupport.Load(); known != nil {
		return *known, nil
	}
	if isLoaded, err := kernelhost.IsLoaded(); !isLoaded {
		return "", err
	}
	if err := kernelhost.Load(ctx); errors.Is(err, cairn.ErrNotSupported) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	support := plugin.NVMeWithoutKeys
	if canAuthenticate, err := kernelhost.CanAuthenticate(); err != nil {
		return "", err
	} else if canAuthenticate {
		support = plugin.NVMeWithKeys
	}
	h.nvmeSupport.Store(&support)
	return support, nil
}

func (h *Host) connect(ctx context.Context, attachment *pb.Attachment) (device string, err error) {
	portal := attachment.GetConnection().GetData().GetTargetPortal()
	plugin.Step(ctx, "connecting to %s", portal)
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	program, args := h.program(), []string{"volume", "disk", attachment.GetVolume(), attachment.GetId(), "--config", h.configPath(), "--cache-dir", h.StateDir}
	if h.IsInContainer {
		program, args = "nsenter", append([]string{"--target=1", "--mount", "--net", "--ipc", "--uts", "--cgroup", "--", program}, append(args, "--leave-cgroups")...)
	}
	device, err = attach.ConnectWith(ctx, attachment, program, args)
	if err != nil && ctx.Err() != nil {
		return "", fmt.Errorf("volume %s: this node cannot reach %s; check the firewalls in between: %w", attachment.GetVolume(), portal, ctx.Err())
	}
	return device, err
}

// ResumeRelays starts a new relay for each NBD or NVMe device whose process has been killed. If a
// call does the same concurrently, the lock on the relay's record rejects one of the two.
func (h *Host) ResumeRelays(ctx context.Context) error {
	orphans, err := attach.ListOrphans()
	for _, orphan := range orphans {
		_, startErr := h.connect(ctx, &pb.Attachment{Volume: orphan.Volume, Id: orphan.Attachment})
		err = errors.Join(err, startErr)
	}
	return err
}
