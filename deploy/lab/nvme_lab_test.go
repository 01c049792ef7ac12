//go:build lab

package lab_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
)

const (
	labHostID  = "11111111-1111-4111-8111-111111111111"
	labHostNQN = "nqn.2014-08.org.nvmexpress:uuid:" + labHostID
)

// nvmeHost is the guest as the host of the volume db, with nothing but nvme-cli.
type nvmeHost struct {
	*operator
	// address is the host's own, which admits it if its kernel cannot authenticate.
	address string
	data    struct {
		Subsystem     string   `json:"target_nqn"`
		UUID          string   `json:"vol_uuid"`
		Portals       []string `json:"target_portals"`
		HostKey       string   `json:"dhchap_secret"`
		ControllerKey string   `json:"dhchap_ctrl_secret"`
	}
}

func newNVMeHost(o *operator, address string) *nvmeHost {
	runCommand(o.T, "modprobe", "nvme_tcp")
	o.runCLI("protocol", "enable", "nvme", "plain=true")
	o.Cleanup(func() {
		if o.Failed() {
			o.Log(runCommand(o.T, "sh", "-c", "dmesg | grep -i nvme | tail -n 60"))
		}
		runCommand(o.T, "nvme", "disconnect-all")
	})
	// Debian 12's kernel lists the options of authentication, although it was built without that.
	if _, err := os.Stat("/sys/module/nvme_auth"); err == nil {
		address = ""
	}
	return &nvmeHost{operator: o, address: address}
}

func (h *nvmeHost) attach(flags ...string) {
	h.Helper()
	var attachment struct {
		Connection struct{ Data json.RawMessage }
	}
	out := h.runCLI(append([]string{"volume", "attach", "db", "--host", "guest", "--initiator", labHostNQN, "--address", h.address, "-o", "json", "--timeout", "5m"}, flags...)...)
	mustSucceed(h.T, errors.Join(json.Unmarshal([]byte(out), &attachment), json.Unmarshal(attachment.Connection.Data, &h.data)))
}

func (h *nvmeHost) pathOptions(portal string) []string {
	address, port, _ := net.SplitHostPort(portal)
	return []string{"--transport", "tcp", "--traddr", address, "--trsvcid", port, "--hostnqn", labHostNQN, "--hostid", labHostID}
}

func (h *nvmeHost) connectPath(portal string, options ...string) error {
	args := append([]string{"connect", "--nqn", h.data.Subsystem, "--ctrl-loss-tmo", "-1", "--reconnect-delay", "2", "--keep-alive-tmo", "20"}, h.pathOptions(portal)...)
	if h.address == "" {
		args = append(args, "--dhchap-secret", h.data.HostKey, "--dhchap-ctrl-secret", h.data.ControllerKey)
	}
	if out, err := exec.CommandContext(h.Context(), "nvme", append(args, options...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("nvme connect to %s: %w: %s", portal, err, out)
	}
	return nil
}

// connect connects all paths, and returns the device.
func (h *nvmeHost) connect(options ...string) string {
	h.Helper()
	for _, portal := range h.data.Portals {
		mustSucceed(h.T, h.connectPath(portal, options...))
	}
	device := "/dev/disk/by-id/nvme-uuid." + h.data.UUID
	h.await("the device", func() bool { _, err := os.Stat(device); return err == nil })
	return device
}

func (h *nvmeHost) await(what string, isDone func() bool) {
	h.Helper()
	mustSucceed(h.T, local.Await(h.Context(), what, func(context.Context) (bool, error) { return isDone(), nil }))
}

func (h *nvmeHost) awaitLivePaths(want int) {
	h.Helper()
	h.await("live paths", func() bool {
		files, _ := filepath.Glob("/sys/class/nvme/nvme*/state")
		live := 0
		for _, file := range files {
			if state, _ := os.ReadFile(file); string(state) == "live\n" {
				live++
			}
		}
		return live == want
	})
}

func (h *nvmeHost) extend(device string, mebibytes int) {
	h.runCLI("volume", "extend", "db", "--size", fmt.Sprint(mebibytes, "MiB"), "--timeout", "5m")
	h.await("the new size", func() bool {
		return strings.TrimSpace(runCommand(h.T, "blockdev", "--getsize64", device)) == fmt.Sprint(mebibytes<<20)
	})
}

// TestLabNVMeCommands checks each feature of the target with Linux's initiator.
func TestLabNVMeCommands(t *testing.T) {
	c, err := local.New(local.Config{Dir: t.TempDir(), Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	mustSucceed(t, c.Start(t.Context(), 1))
	h := newNVMeHost(&operator{t, c}, "127.0.0.0/8")
	h.runCLI("volume", "create", "db", "--size", "16MiB", "--type", "local", "--proto", "nvme", "--timeout", "5m")
	h.attach()
	assertContains(t, runCommand(t, "nvme", append([]string{"discover"}, h.pathOptions(h.data.Portals[0])...)...), h.data.Subsystem)
	if keys := h.data; h.address == "" {
		for _, swapped := range []*string{&h.data.HostKey, &h.data.ControllerKey} {
			if *swapped = strings.TrimSpace(runCommand(t, "nvme", "gen-dhchap-key", "--nqn", labHostNQN)); h.connectPath(h.data.Portals[0]) == nil {
				t.Fatal("a path with a wrong key is connected")
			}
			h.data = keys
		}
	}
	device := h.connect("--hdr-digest", "--data-digest")
	runCommand(t, "fio", "--name=verify", "--filename="+device, "--direct=1", "--rw=randwrite", "--bsrange=512-1m", "--size=8m",
		"--ioengine=libaio", "--iodepth=16", "--fsync=8", "--verify=crc32c", "--verify_state_save=0")
	runCommand(t, "blkdiscard", "--force", "--length", "4M", device)
	runCommand(t, "blkdiscard", "--force", "--zeroout", "--offset", "4M", "--length", "4M", device)
	runCommand(t, "cmp", "--bytes=8M", device, "/dev/zero")
	queue := "/sys/block/" + filepath.Base(strings.TrimSpace(runCommand(t, "realpath", device))) + "/queue/"
	for file, want := range map[string]string{"write_cache": "write back", "fua": "1", "write_zeroes_max_bytes": "33554432"} {
		assertContains(t, readFile(t, queue+file), want)
	}
	h.extend(device, 32)
	runCommand(t, "dd", "if=/dev/urandom", "of="+device, "bs=1M", "seek=31", "count=1", "oflag=direct,sync")

	h.attach("--read-only")
	h.await("a read-only device", func() bool { return runCommand(t, "blockdev", "--getro", device) == "1\n" })
	if log := runCommand(t, "dmesg"); strings.Contains(log, "I/O error") || strings.Contains(log, "Failed to read") {
		t.Errorf("the kernel reports errors:\n%s", log)
	}
	h.runCLI("volume", "detach", "db", "--host", "guest", "--timeout", "5m")
	if h.awaitLivePaths(0); h.address == "" { // Such a kernel also stops reconnecting after a rejection.
		h.await("the removal of the device", func() bool { _, err := os.Stat(device); return errors.Is(err, os.ErrNotExist) })
	}

	// The printed commands remove the paths that still reconnect, which would hide the new disk.
	runCommand(t, "sh", "-ec", h.runCLI("volume", "attach", "db", "--host", "guest", "--initiator", labHostNQN, "--address", h.address, "--timeout", "5m"))
	h.await("the next disk", func() bool {
		return exec.CommandContext(t.Context(), "timeout", "--signal=KILL", "30", "cmp", "--bytes=8M", device, "/dev/zero").Run() == nil
	})
	h.awaitPaths(1)
}

// TestLabNVMeFailover writes to a file system while Linux's multipath follows a mirrored volume.
func TestLabNVMeFailover(t *testing.T) {
	s := &lan{operator: &operator{T: t}, share: "volume/db", servers: serverCount, timeoutScale: defaultTimeoutScale / 2}
	s.createNetwork()
	pools := t.TempDir()
	s.startServers(func(node *netlab.Node) []string { return node.Command("cairn") }, func(server *local.Server) string {
		dir := filepath.Join(pools, server.Name)
		mustSucceed(t, os.Mkdir(dir, 0o700))
		return fmt.Sprintf("driver = \"dir\"\npath = %q\n", dir)
	})
	h := newNVMeHost(s.operator, "10.77.0.254")
	h.runCLI("volume", "create", "db", "--size", "32MiB", "--type", "pair", "--proto", "nvme", "--timeout", "5m")
	h.attach()
	device, files := h.connect(), &fileWriter{T: t, dir: t.TempDir()}
	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, files.dir)
	t.Cleanup(func() { runCommand(t, "umount", "--lazy", files.dir) })
	during := func(what string, do func() error) {
		t.Helper()
		files.writeFilesDuring(what, do)
		h.awaitLivePaths(serverCount)
		h.await("health", func() bool { _, err := s.cluster.Run(t.Context(), "status"); return err == nil })
		files.remountAndVerify(device)
	}
	run := func(args ...string) func() error {
		return func() error {
			_, err := s.cluster.Run(t.Context(), append(args, "--timeout", "5m")...)
			return err
		}
	}
	// awaitWrite shows that the host has found the next primary while the old one is gone.
	awaitWrite := func() error { return <-writeFileAsync(t, files.dir, "probe", "text") }

	during("a promotion", run("volume", "promote", "db", "--yes"))
	during("a move", run("volume", "move", "db", "--to", s.serverWithoutReplica().Name))
	primary := s.activeServer()
	during("a power loss", func() error {
		node := s.nodeForServer(primary)
		s.net.Isolate(node) // The host gets no reset.
		node.Must("ip", "link", "set", "eth0", "down")
		err := errors.Join(primary.Kill(), primary.ChangeBootID(), awaitWrite())
		node.Must("ip", "link", "set", "eth0", "up")
		s.net.Heal()
		return errors.Join(err, s.cluster.Revive(t.Context(), primary))
	})
	primary = s.activeServer()
	during("a partition from the other nodes", func() error {
		defer s.net.Heal()
		s.net.Isolate(s.nodeForServer(primary))
		s.waitForFailover(primary)
		return awaitWrite()
	})
	h.extend(device, 48)
	runCommand(t, "resize2fs", device)
	during("a restart of all nodes", func() (err error) {
		for _, server := range s.cluster.Servers() {
			err = errors.Join(err, server.Kill())
		}
		for _, server := range s.cluster.Servers() {
			err = errors.Join(err, server.Start())
		}
		return errors.Join(err, awaitWrite())
	})
	if log := runCommand(t, "dmesg"); slices.ContainsFunc(strings.Split(log, "\n"), isVisibleIOError) {
		t.Errorf("the kernel reports errors:\n%s", log)
	}
}

// isVisibleIOError reports whether a line of the kernel's log has an error that programs can see.
// Linux does not repeat a readahead on another path, but reads that data when it is needed.
func isVisibleIOError(line string) bool {
	const readAhead = 1 << 19 // REQ_RAHEAD
	var flags uint32
	if _, rest, isRead := strings.Cut(line, "(READ) flags "); isRead {
		_, _ = fmt.Sscanf(rest, "0x%x", &flags) // Without flags, the error counts.
	}
	return strings.Contains(line, "I/O error") && flags&readAhead == 0
}

func (s *lan) serverWithoutReplica() *local.Server {
	s.Helper()
	share, err := s.getShare(s.Context(), s.cluster.Servers()[0])
	mustSucceed(s.T, err)
	used := make(map[string]bool)
	for _, r := range share.GetReplicas() {
		used[r.GetNode()] = true
	}
	for _, server := range s.cluster.Servers() {
		if !used[server.Name] {
			return server
		}
	}
	s.Fatal("each server has a replica")
	return nil
}
