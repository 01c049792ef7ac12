package doctor

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// Machine returns checks for problems that do not prevent a start but cause failures later: kernel
// modules, resource limits, space for the state, and clock synchronization.
func Machine(config node.Config) []Check {
	config, _ = config.WithAddedPools()       // Server reports the error.
	config, _ = config.WithClusterProtocols() // The server replaces a damaged copy.
	checks := []Check{
		{"open files", func(context.Context) Finding { return checkOpenFileLimit(config.DataDir) }},
		{"space for state", func(context.Context) Finding { return checkFreeSpaceForRaftState(config.DataDir) }},
		{"clock", func(context.Context) Finding { return checkClockSync() }},
	}
	for _, name := range node.Modules(config) {
		check := checkModule
		if slices.Contains(node.OptionalModules(config), name) {
			check = checkVolumeShareModule
		}
		checks = append(checks, Check{"module " + name, func(context.Context) Finding { return check("/", name) }})
	}
	if config.CanServeVolumeShares() {
		checks = append(checks, Check{"tool mkfs.xfs", func(context.Context) Finding {
			return optionalForVolumeShares(checkProgramInstalled("mkfs.xfs", "xfsprogs"))
		}})
	}
	return checks
}

func checkVolumeShareModule(root, name string) Finding {
	return optionalForVolumeShares(checkModule(root, name))
}

// optionalForVolumeShares reduces a problem to advice, because most nodes have no synchronous shares.
func optionalForVolumeShares(found Finding) Finding {
	if found.Level != Problem {
		return found
	}
	return adviceFinding("only synchronous shares need it: %s", found.Text)
}

// checkModule checks that a kernel module is loaded, built in or loadable. root is "/" except in
// tests.
func checkModule(root, name string) Finding {
	if _, err := os.Stat(filepath.Join(root, "sys", "module", name)); err == nil {
		return okFinding("loaded")
	}
	var kernel unix.Utsname
	if err := unix.Uname(&kernel); err != nil {
		return problemFinding("%v", err)
	}
	release := string(bytes.TrimRight(kernel.Release[:], "\x00"))
	dir := filepath.Join(root, "lib", "modules", release)
	for file, status := range map[string]string{"modules.builtin": "built in", "modules.dep": "loaded when it is needed"} {
		text, err := os.ReadFile(filepath.Join(dir, file))
		if errors.Is(err, fs.ErrNotExist) {
			return adviceFinding("not loaded, and %s does not list the available modules; try: modprobe %s", dir, name)
		} else if err != nil {
			return problemFinding("%v", err)
		}
		if strings.Contains(strings.ReplaceAll(string(text), "-", "_"), "/"+name+".ko") {
			return okFinding("%s", status)
		}
	}
	if name == node.ModuleNBD {
		return adviceFinding("kernel %s has no module %s, so this node cannot serve synchronous or limited volumes over iSCSI", release, name)
	}
	return problemFinding("kernel %s has no module %s; install the package with it, or another kernel", release, name)
}

// recommendedOpenFiles is enough for several thousand shares and their clients.
const recommendedOpenFiles = 65536

// checkOpenFileLimit checks the limit of the running server, or of this process if no server runs.
func checkOpenFileLimit(dataDir string) Finding {
	subject, process := "this shell", "self"
	if pid := findServerPID(dataDir); pid != 0 {
		subject, process = "the server", strconv.Itoa(pid)
	}
	text, err := os.ReadFile(filepath.Join("/proc", process, "limits"))
	if err != nil {
		return problemFinding("%v", err)
	}
	for line := range strings.Lines(string(text)) {
		rest, found := strings.CutPrefix(line, "Max open files")
		if !found {
			continue
		}
		hard := strings.Fields(rest)[1]
		if limit, err := strconv.Atoi(hard); err == nil && limit < recommendedOpenFiles {
			return adviceFinding("%s may open %d files, which limits the number of shares; raise it to %d with LimitNOFILE= in the unit, or ulimit -n", subject, limit, recommendedOpenFiles)
		}
		return okFinding("%s may open %s", subject, hard)
	}
	return problemFinding("/proc/%s/limits does not show the limit of open files", process)
}

// minStateSpace is the free disk space needed for the Raft log and two Raft snapshots of a large
// cluster.
const minStateSpace = 2 << 30

func checkFreeSpaceForRaftState(dataDir string) Finding {
	var space unix.Statfs_t
	dir := dataDir
	for errors.Is(unix.Statfs(dir, &space), unix.ENOENT) && dir != "/" { // The data directory may not exist yet.
		dir = filepath.Dir(dir)
	}
	free := int64(space.Bavail) * space.Bsize
	if free < minStateSpace {
		return problemFinding("data_dir %s: has %s free; without space for its log, a node stops taking part in the cluster; free %s", dataDir, cairn.FormatSize(free), cairn.FormatSize(minStateSpace))
	}
	return okFinding("%s free", cairn.FormatSize(free))
}

// checkClockSync asks the kernel whether its clock is synchronized. It does not adjust the clock.
func checkClockSync() Finding {
	state, err := unix.Adjtimex(&unix.Timex{})
	switch {
	case err != nil:
		return adviceFinding("the kernel does not say whether its clock is synchronised (%v)", err)
	case state == unix.TIME_ERROR:
		return adviceFinding("is not synchronised: times of snapshots may be wrong, and certificates may not be valid yet; install chrony")
	}
	return okFinding("synchronised")
}
