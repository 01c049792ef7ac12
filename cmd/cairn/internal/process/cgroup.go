package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/moby/sys/mountinfo"
)

// LeaveCgroups moves this process out of the control groups that it inherited, so that it survives
// the container that started it. It must run in the host's mount and cgroup namespaces.
func LeaveCgroups() error {
	hierarchies, err := mountinfo.GetMounts(mountinfo.PrefixFilter("/sys/fs/cgroup"))
	if err != nil {
		return fmt.Errorf("control groups: %w", err)
	}
	for _, hierarchy := range hierarchies {
		dir := hierarchy.Mountpoint
		switch hierarchy.FSType {
		case "cgroup":
		case "cgroup2": // The root accepts no processes if the host is itself a container.
			dir = filepath.Join(dir, "cairn-relays")
			if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("control groups: %w", err)
			}
		default:
			continue
		}
		if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0); err != nil { // 0 is the writer.
			return fmt.Errorf("control groups: %w", err)
		}
	}
	return nil
}
