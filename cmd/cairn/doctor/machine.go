package doctor

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// Machine checks what a server can start without and will miss: modules of the kernel, limits, space for its state, and a clock that is set.
func Machine(config node.Config) []Check {
	checks := []Check{
		{"open files", func(context.Context) Finding { return openFiles(config.DataDir) }},
		{"space for state", func(context.Context) Finding { return stateSpace(config.DataDir) }},
		{"clock", func(context.Context) Finding { return clock() }},
	}
	for _, name := range node.Modules(config) {
		checks = append(checks, Check{"module " + name, func(context.Context) Finding { return module("/", name) }})
	}
	return checks
}

// module looks for one that is loaded, built in, or there to be loaded, in this order. root is "/" but for tests.
func module(root, name string) Finding {
	if _, err := os.Stat(filepath.Join(root, "sys", "module", name)); err == nil {
		return ok("loaded")
	}
	var kernel unix.Utsname
	if err := unix.Uname(&kernel); err != nil {
		return problem("%v", err)
	}
	release := string(bytes.TrimRight(kernel.Release[:], "\x00"))
	dir := filepath.Join(root, "lib", "modules", release)
	for file, is := range map[string]string{"modules.builtin": "built in", "modules.dep": "loaded when it is needed"} {
		text, err := os.ReadFile(filepath.Join(dir, file))
		if errors.Is(err, fs.ErrNotExist) {
			return advice("not loaded, and %s does not list the available modules; try: modprobe %s", dir, name)
		} else if err != nil {
			return problem("%v", err)
		}
		if strings.Contains(strings.ReplaceAll(string(text), "-", "_"), "/"+name+".ko") {
			return ok("%s", is)
		}
	}
	return problem("kernel %s has no module %s; install the package with it, or another kernel", release, name)
}

// wantedFiles is enough for some thousand shares with their clients.
const wantedFiles = 65536

// openFiles reads the limit of the server that runs, or else the one of this process.
func openFiles(dataDir string) Finding {
	who, process := "this shell", "self"
	if pid := running(dataDir); pid != 0 {
		who, process = "the server", strconv.Itoa(pid)
	}
	text, err := os.ReadFile(filepath.Join("/proc", process, "limits"))
	if err != nil {
		return problem("%v", err)
	}
	for line := range strings.Lines(string(text)) {
		rest, found := strings.CutPrefix(line, "Max open files")
		if !found {
			continue
		}
		hard := strings.Fields(rest)[1]
		if limit, err := strconv.Atoi(hard); err == nil && limit < wantedFiles {
			return advice("%s may open %d files, which limits the number of shares; raise it to %d with LimitNOFILE= in the unit, or ulimit -n", who, limit, wantedFiles)
		}
		return ok("%s may open %s", who, hard)
	}
	return problem("/proc/%s/limits does not show the limit of open files", process)
}

// wantedSpace is what the log and two snapshots of a large state take.
const wantedSpace = 2 << 30

func stateSpace(dataDir string) Finding {
	var space unix.Statfs_t
	dir := dataDir
	for errors.Is(unix.Statfs(dir, &space), unix.ENOENT) && dir != "/" { // it is made later
		dir = filepath.Dir(dir)
	}
	free := int64(space.Bavail) * space.Bsize
	if free < wantedSpace {
		return problem("data_dir %s: has %s free; without space for its log, a node stops taking part in the cluster; free %s", dataDir, cairn.FormatSize(free), cairn.FormatSize(wantedSpace))
	}
	return ok("%s free", cairn.FormatSize(free))
}

// clock asks the kernel whether somebody keeps its clock right. It sets nothing.
func clock() Finding {
	state, err := unix.Adjtimex(&unix.Timex{})
	switch {
	case err != nil:
		return advice("the kernel does not say whether its clock is synchronised (%v)", err)
	case state == unix.TIME_ERROR:
		return advice("is not synchronised: times of snapshots may be wrong, and certificates may not be valid yet; install chrony")
	}
	return ok("synchronised")
}
