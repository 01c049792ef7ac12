package lvmsim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Group is a volume group with a thin pool, as they are at the start. Without a Pool it has none.
type Group struct {
	Name     string
	Disks    []string // as --devices names them
	Size     int64    // in bytes
	Pool     string
	PoolSize int64 // in bytes
	Tags     []string
}

const (
	extent = 4 << 20  // bytes
	chunk  = 64 << 10 // bytes; what the thin pool counts
)

// LVM is the tools of one machine. It is safe for concurrent use.
type LVM struct {
	dir string
	key maphash.Seed // of the contents of blocks

	mu      sync.Mutex
	group   Group
	volumes []*volume // in the order in which they were made; the thin pool is the first
	serial  int       // of files
	thin    thinPool
	faults  faults
}

var (
	_ tool.Runner   = (*LVM)(nil)
	_ tool.Streamer = (*LVM)(nil)
)

// New makes a machine with a volume group. Everything that it keeps is in dir, which must be empty and absolute.
func New(dir string, group Group) (*LVM, error) {
	l := &LVM{dir: dir, key: maphash.MakeSeed(), group: group}
	l.volumes = []*volume{{name: group.Pool, size: group.PoolSize, active: true}}
	if err := errors.Join(os.MkdirAll(l.device(""), 0o755), os.Mkdir(filepath.Join(dir, "volumes"), 0o755), l.newDisk()); err != nil {
		return nil, fmt.Errorf("lvmsim: %w", err)
	}
	return l, nil
}

// Run implements tool.Runner.
func (l *LVM) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, ended(c, "not started", err, cairn.ErrUnavailable)
	}
	run, err := parseCall(c)
	if err == nil {
		err = l.wait(ctx, c)
	}
	if err == nil {
		err = l.perform(run)
	}
	var refused *failure
	if errors.As(err, &refused) {
		run.stderr.WriteString(refused.text)
		return tool.Result{}, tool.NewExitError(c, refused.code, run.stdout.Bytes(), run.stderr.Bytes())
	}
	if err != nil {
		return tool.Result{}, err
	}
	if ctx.Err() != nil {
		return tool.Result{}, ended(c, "killed; outcome unknown, check before trying again", ctx.Err(), cairn.ErrUnknownOutcome)
	}
	return tool.Result{Stdout: run.stdout.Bytes(), Stderr: run.stderr.Bytes()}, nil
}

// Stream implements tool.Streamer. No tool of LVM reads stdin.
func (l *LVM) Stream(ctx context.Context, c tool.Cmd, _ io.Reader, stdout io.Writer) (tool.Result, error) {
	result, err := l.Run(ctx, c)
	if err != nil || stdout == nil {
		return result, err
	}
	if _, err := stdout.Write(result.Stdout); err != nil {
		return tool.Result{}, fmt.Errorf("%s: write its output: %w", c, err)
	}
	return tool.Result{Stderr: result.Stderr}, nil
}

// ended is the error of a tool whose context has ended, as tool.Machine gives it.
func ended(c tool.Cmd, what string, err, canceled error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		canceled = cairn.ErrTimeout
	}
	return fmt.Errorf("%s: %s: %w: %w", c, what, canceled, err)
}

// perform runs a command while nothing else runs.
func (l *LVM) perform(run *call) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text, ok := l.faults.next(); ok {
		return &failure{text: text, code: 5}
	}
	if run.lvm() && len(run.options["--devices"]) == 0 {
		return unknown("%s without --devices, which reads every disk of the machine", run.cmd)
	}
	return run.do(l, run)
}

// call is one run of a command.
type call struct {
	cmd     tool.Cmd
	do      func(*LVM, *call) error
	options map[string][]string // "" for each time that one without a value was given
	args    []string
	stdout  bytes.Buffer
	stderr  bytes.Buffer
	there   []string // the disks of the volume group that it may read
	missing int      // how many others there are
}

// lvm reports whether the command is one of LVM itself.
func (c *call) lvm() bool { return c.cmd.Name != "dmsetup" && c.cmd.Name != "thin_delta" }

// looks reports whether the command changes nothing.
func (c *call) looks() bool { return c.cmd.Name == "lvs" || c.cmd.Name == "pvs" || c.cmd.Name == "vgs" }

// value is the value of an option, or "".
func (c *call) value(option string) string { return strings.Join(c.options[option], ",") }

// is reports whether an option has that value.
func (c *call) is(option, value string) bool { return slices.Equal(c.options[option], []string{value}) }

// say writes a line to stdout as LVM does, and warn one to stderr.
func (c *call) say(format string, args ...any)  { fmt.Fprintf(&c.stdout, "  "+format+"\n", args...) }
func (c *call) warn(format string, args ...any) { fmt.Fprintf(&c.stderr, "  "+format+"\n", args...) }

// failure is how a command ends that the tool refuses.
type failure struct {
	text string // on stderr
	code int
}

func (f *failure) Error() string { return strings.TrimSpace(f.text) }

// fail is what LVM says to a command that it cannot carry out, each line for itself.
func fail(lines ...string) error {
	return &failure{text: "  " + strings.Join(lines, "\n  ") + "\n", code: 5}
}

// invalid is what LVM says to a command that makes no sense.
func invalid(lines ...string) error {
	return &failure{text: "  " + strings.Join(lines, "\n  ") + "\n", code: 3}
}

// unknown is what the simulator says when it does not know what the tool would say.
func unknown(format string, args ...any) error {
	return fmt.Errorf("lvmsim: not simulated: "+format, args...)
}

// verbs are the commands with the options that are simulated; a colon says that one has a value.
var verbs = map[string]struct {
	options string
	do      func(*LVM, *call) error
}{
	"dmsetup":    {"", (*LVM).message},
	"lvchange":   {"--devices: --config: --addtag: --deltag: -a: -K -p: --refresh -y", (*LVM).change},
	"lvconvert":  {"--devices: --config: -y --splitsnapshot", (*LVM).split},
	"lvcreate":   {"--devices: --config: -y -W: -V: --thinpool: -n: --addtag: -s -k: -p: -L: -c:", (*LVM).create},
	"lvextend":   {"--devices: --config: -L:", (*LVM).extend},
	"lvremove":   {"--devices: -f --config:", (*LVM).remove},
	"lvrename":   {"--devices: --config:", (*LVM).rename},
	"lvs":        {"--devices: --config: --reportformat: --units: --nosuffix -o:", (*LVM).report},
	"pvs":        {"--devices: --config: --reportformat: -o:", (*LVM).reportDisks},
	"thin_delta": {"-V -m --thin1: --thin2:", (*LVM).delta},
	"vgchange":   {"--devices: --config: --addtag: --deltag:", (*LVM).tagGroup},
	"vgrename":   {"--devices:", (*LVM).renameGroup},
	"vgs":        {"--devices: --config: --reportformat: --units: --nosuffix -o:", (*LVM).reportGroup},
}

func parseCall(c tool.Cmd) (*call, error) {
	verb, ok := verbs[c.Name]
	if !ok {
		return nil, unknown("%s", c)
	}
	run := &call{cmd: c, do: verb.do, options: make(map[string][]string)}
	known := strings.Fields(verb.options)
	for i := 0; i < len(c.Args); i++ {
		switch arg := c.Args[i]; {
		case !strings.HasPrefix(arg, "-"):
			run.args = append(run.args, arg)
		case slices.Contains(known, arg):
			run.options[arg] = append(run.options[arg], "")
		case slices.Contains(known, arg+":") && i+1 < len(c.Args):
			i++
			run.options[arg] = append(run.options[arg], c.Args[i])
		default:
			return nil, unknown("option %s of %s", arg, c)
		}
	}
	return run, nil
}
