package fault

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// wrapperScript is a shell script that runs in place of a tool. It injects the fault described in
// the adjacent ".fault" file, if there is one. If that file is a FIFO, the script hangs until the
// fault is healed. When the server exits, the kernel kills the script, and the tool dies with it.
const wrapperScript = `#!/bin/sh
[ -e "$0.fault" ] || exec %[1]s "$@"
fault=
read -r fault after <"$0.fault"
case $fault in
fails) echo "the tool has failed on purpose" >&2; exit 1 ;;
dies) exec timeout -s KILL "$after" setpriv --pdeathsig KILL %[1]s "$@" ;;
done) setpriv --pdeathsig KILL %[1]s "$@"; kill -s KILL $$ ;;
esac
exec %[1]s "$@"
`

// InstallToolWrappers installs fault-injecting wrappers for btrfs and nft, which a server needs
// to serve NFS. Call it before the servers first start. It returns the tools' names, or nil if a
// program that the wrappers need is missing.
func InstallToolWrappers(servers []*local.Server) ([]string, error) {
	for _, needed := range []string{"timeout", "setpriv"} {
		if _, err := tool.Find(needed); errors.Is(err, cairn.ErrNotSupported) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
	}
	names := []string{"btrfs", "nft"}
	for _, name := range names {
		real, err := tool.Find(name)
		if err != nil {
			return nil, err
		}
		for _, s := range servers {
			if err := writeToolWrapper(filepath.Join(s.ToolDir(), name), real); err != nil {
				return nil, fmt.Errorf("tools of %s: %w", s.Name, err)
			}
		}
	}
	return names, nil
}

func writeToolWrapper(path, real string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	quoted := "'" + strings.ReplaceAll(real, "'", `'\''`) + "'"
	return os.WriteFile(path, fmt.Appendf(nil, wrapperScript, quoted), 0o755)
}

// faultFile returns the path of the file that describes the fault of the wrapper at path.
func faultFile(path string) string { return path + ".fault" }

// injectToolFault returns an injector that breaks one of the target's tools. One time in four it
// also kills and restarts the server, so that crash recovery runs with the broken tool.
func injectToolFault(writeFault func(path string, random *rand.Rand) error) func(context.Context, *World, *local.Server, *rand.Rand) (Heal, error) {
	return func(_ context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
		name, restarts := w.Tools[random.IntN(len(w.Tools))], random.IntN(4) == 0
		w.Log("%s: the broken tool is %s; server restarted: %t", target.Name, name, restarts)
		path := faultFile(filepath.Join(target.ToolDir(), name))
		heal := func(ctx context.Context) error {
			if err := clearToolFault(path); err != nil {
				return err
			}
			if err := ensureRunning(target); err != nil || !restarts {
				return err
			}
			// Wait for the restarted server, because the tool's fault may still make it exit during
			// startup.
			return w.Cluster.AwaitUp(ctx, target)
		}
		err := writeFault(path, random)
		if err == nil && restarts {
			err = errors.Join(target.Kill(), target.Start())
		}
		return heal, err
	}
}

func makeToolHang(path string, _ *rand.Rand) error { return syscall.Mkfifo(path, 0o600) }

func makeToolFail(path string, _ *rand.Rand) error {
	return os.WriteFile(path, []byte("fails\n"), 0o600)
}

// makeToolDie arranges for the tool to be killed, either midway or after it has finished but before
// it reports success.
func makeToolDie(path string, random *rand.Rand) error {
	how := "done"
	if random.IntN(2) == 0 {
		how = fmt.Sprintf("dies 0.%03d", 1+random.IntN(30))
	}
	return os.WriteFile(path, []byte(how+"\n"), 0o600)
}

// clearToolFault removes a tool's fault file. The file may be a FIFO on which wrapper scripts hang,
// so it first opens the file for writing to unblock them.
func clearToolFault(path string) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("tool: %w", err)
	}
	return errors.Join(os.Remove(path), file.Close())
}
