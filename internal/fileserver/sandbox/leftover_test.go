package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairn-storage/cairn"
)

// describeNode lists the node's devices, addresses, UDP sockets, mounts, the network namespaces
// that it has a device to, and the processes of its sandboxes.
func describeNode(t *testing.T) string {
	t.Helper()
	// The namespace has inherited the mounts of other tests, which vanish with their directories.
	out, err := exec.Command("sh", "-c", `ip -o link | cut -d: -f2; ip -o -4 address; ip netns list-id; cat /proc/self/net/udp
		awk -v own="/$0" '!/\/Test/ || index($0, own)' /proc/self/mounts`, t.Name()).Output()
	must(t, err)
	paths, err := filepath.Glob("/proc/[0-9]*/cmdline")
	must(t, err)
	for _, path := range paths {
		// A process can exit at any time. A sandbox's first process exits after its others.
		if args, _ := os.ReadFile(path); strings.Contains(string(args), "share-server\x00"+victimName(os.Getpid())+"\x00") {
			out = append(out, args...)
		}
	}
	return string(out)
}

func victimName(test int) string { return fmt.Sprint("victim", test) }

func expectNothingLeft(t *testing.T, before string) {
	t.Helper()
	eventually(t, func() error {
		if now := describeNode(t); now != before {
			return fmt.Errorf("the node had\n%s\nand has\n%s", before, now)
		}
		return nil
	})
}

// stepVar names the step at which a parent process kills itself.
const stepVar = "CAIRN_TEST_STEP"

// TestNativeNothingOutlivesParent kills the parent with SIGKILL after each step of a start.
func TestNativeNothingOutlivesParent(t *testing.T) {
	if step := os.Getenv(stepVar); step != "" {
		runVictim(t, step)
	}
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	tenants := []tenant{f.newTenant(flat("a")), f.newTenant(vxlan("overlay", 7))}
	before := describeNode(t)
	for _, step := range []string{"child", "device", "link", "ticket", "open", "exported", "connected"} {
		cmd := exec.CommandContext(t.Context(), selfPath, "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
		cmd.Env = append(os.Environ(), stepVar+"="+step, "TMPDIR="+t.TempDir())
		cmd.ExtraFiles = []*os.File{openFile(t, pathOf(tenants[0].namespace))}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Fatalf("step %s: %v: %s", step, err, out)
		}
		// The kernel is still removing the devices, which must not fail a restart.
		for id, segment := range map[string]cairn.Segment{"flat": flat("a"), "vxlan": vxlan("overlay", 7)} {
			if step == "open" {
				must(t, f.start(newSpec(id, segment)).Stop(t.Context()))
			}
		}
		expectNothingLeft(t, before)
	}
	for _, c := range tenants {
		c.waitForAnswer(false)
	}
}

func openFile(t *testing.T, path string) *os.File {
	file, err := os.Open(path)
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	return file
}

// hookHandler calls a function when the parent asks for the log level of a new child.
type hookHandler struct {
	slog.Handler
	hook func()
}

func (h hookHandler) Enabled(context.Context, slog.Level) bool { h.hook(); return false }
func (h hookHandler) WithAttrs([]slog.Attr) slog.Handler       { return h }

// runVictim starts a server on VXLAN, and dies at a step of the start of a second one on a bridge.
func runVictim(t *testing.T, step string) {
	var armed atomic.Bool
	reach := func(name string) {
		if name == step && armed.Load() {
			must(t, syscall.Kill(os.Getpid(), syscall.SIGKILL))
			select {}
		}
	}
	f := &fixture{TB: t, config: newConfig(t.TempDir(), func() time.Duration { reach("link"); return 4 * time.Second })}
	f.config.Logger = slog.New(hookHandler{slog.DiscardHandler, func() { reach("child") }})
	f.openHost()
	start := func(id string, segment cairn.Segment) *Sandbox {
		spec := newSpec(id, segment)
		spec.Hostname, spec.Verify = victimName(os.Getppid()), func(context.Context) error { reach("ticket"); return nil }
		return f.start(spec)
	}
	start("vxlan", vxlan("overlay", 7))
	armed.Store(true)
	updates := make(chan netlink.LinkUpdate, 100)
	must(t, netlink.LinkSubscribe(updates, nil))
	go func() { <-updates; reach("device") }()
	s := start("flat", flat("a"))
	reach("open")
	f.export(s, cairn.ProtocolSMB, f.newExport(cairn.ProtocolSMB, "a"))
	f.export(s, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, "a"))
	reach("exported")
	// An unacknowledged reply must not keep the namespace alive.
	client, err := openNamespace(3)
	must(t, err)
	_, server := connect(tenant{t, client}, s, "1000")
	for err == nil {
		must(t, server.SetWriteDeadline(time.Now().Add(100*time.Millisecond)))
		_, err = server.Write(make([]byte, 1<<20))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		reach("connected")
	}
	t.Fatal("the step was not reached: ", err)
}
