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

// Group describes the initial volume group. If Pool is empty, the group has no thin pool.
type Group struct {
	Name     string
	Disks    []string // device paths, as passed to --devices
	Size     int64    // size of the volume group in bytes
	Pool     string
	PoolSize int64 // size of the thin pool in bytes
	Tags     []string
}

const (
	extent = 4 << 20  // extent size in bytes
	chunk  = 64 << 10 // allocation unit of the thin pool in bytes
)

// LVM simulates the LVM tools of one machine. It is safe for concurrent use.
type LVM struct {
	dir string
	key maphash.Seed // seed for hashing the contents of blocks

	mu      sync.Mutex
	group   Group
	volumes []*volume // in creation order; the first is the thin pool
	serial  int       // number of the last backing file created
	thin    thinPool
	faults  faults
}

var (
	_ tool.Runner   = (*LVM)(nil)
	_ tool.Streamer = (*LVM)(nil)
)

// New returns a simulator with one volume group. It stores all its files in dir, which must be an
// absolute path to an empty directory.
func New(dir string, group Group) (*LVM, error) {
	l := &LVM{dir: dir, key: maphash.MakeSeed(), group: group}
	l.volumes = []*volume{{name: group.Pool, size: group.PoolSize, active: true}}
	if err := errors.Join(os.MkdirAll(l.devicePath(""), 0o755), os.Mkdir(filepath.Join(dir, "volumes"), 0o755), l.createDisk()); err != nil {
		return nil, fmt.Errorf("lvmsim: %w", err)
	}
	return l, nil
}

// Run implements tool.Runner.
func (l *LVM) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, newCancellationError(c, "not started", err, cairn.ErrUnavailable)
	}
	run, err := parseCall(c)
	if err == nil {
		err = l.waitWhileHanging(ctx, c)
	}
	if err == nil {
		err = l.executeCommand(run)
	}
	var rejection *failure
	if errors.As(err, &rejection) {
		run.stderr.WriteString(rejection.text)
		return tool.Result{}, tool.NewExitError(c, rejection.code, run.stdout.Bytes(), run.stderr.Bytes())
	}
	if err != nil {
		return tool.Result{}, err
	}
	if ctx.Err() != nil {
		return tool.Result{}, newCancellationError(c, "killed; outcome unknown, check before trying again", ctx.Err(), cairn.ErrUnknownOutcome)
	}
	return tool.Result{Stdout: run.stdout.Bytes(), Stderr: run.stderr.Bytes()}, nil
}

// Stream implements tool.Streamer. It ignores stdin, which no LVM tool reads.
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

// newCancellationError returns the error that tool.Machine returns for a command whose context is
// done.
func newCancellationError(c tool.Cmd, what string, err, canceled error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		canceled = cairn.ErrTimeout
	}
	return fmt.Errorf("%s: %s: %w: %w", c, what, canceled, err)
}

// executeCommand runs a command under the simulator's lock.
func (l *LVM) executeCommand(run *call) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text, ok := l.faults.popInjectedFailure(); ok {
		return &failure{text: text, code: 5}
	}
	if run.isLVMCommand() && len(run.options["--devices"]) == 0 {
		return notSimulatedError("%s without --devices, which reads every disk of the machine", run.cmd)
	}
	return run.do(l, run)
}

// call holds the parsed arguments and the output of one command.
type call struct {
	cmd          tool.Cmd
	do           func(*LVM, *call) error
	options      map[string][]string // values by option; "" for each use of an option without a value
	args         []string
	stdout       bytes.Buffer
	stderr       bytes.Buffer
	presentDisks []string // disks of the volume group that the command may read
	missing      int      // number of the volume group's disks that the command cannot read
}

// isLVMCommand reports whether the command belongs to LVM itself, unlike dmsetup and thin_delta.
func (c *call) isLVMCommand() bool { return c.cmd.Name != "dmsetup" && c.cmd.Name != "thin_delta" }

// isReadOnly reports whether the command is an LVM report, which changes nothing.
func (c *call) isReadOnly() bool {
	return c.cmd.Name == "lvs" || c.cmd.Name == "pvs" || c.cmd.Name == "vgs"
}

// optionValue returns the value of an option, or "".
func (c *call) optionValue(option string) string { return strings.Join(c.options[option], ",") }

// hasOptionValue reports whether an option was given once, with that value.
func (c *call) hasOptionValue(option, value string) bool {
	return slices.Equal(c.options[option], []string{value})
}

// printLine writes a line to stdout in LVM's format, and printWarning writes one to stderr.
func (c *call) printLine(format string, args ...any) {
	fmt.Fprintf(&c.stdout, "  "+format+"\n", args...)
}
func (c *call) printWarning(format string, args ...any) {
	fmt.Fprintf(&c.stderr, "  "+format+"\n", args...)
}

// failure is the result of a command that the simulated tool rejects.
type failure struct {
	text string // output on stderr
	code int
}

func (f *failure) Error() string { return strings.TrimSpace(f.text) }

// newCommandError returns LVM's error, with exit status 5, for a command that it cannot carry out.
func newCommandError(lines ...string) error {
	return &failure{text: "  " + strings.Join(lines, "\n  ") + "\n", code: 5}
}

// newUsageError returns LVM's error, with exit status 3, for invalid arguments.
func newUsageError(lines ...string) error {
	return &failure{text: "  " + strings.Join(lines, "\n  ") + "\n", code: 3}
}

// notSimulatedError returns the error for a case in which the real tool's behaviour was not
// recorded.
func notSimulatedError(format string, args ...any) error {
	return fmt.Errorf("lvmsim: not simulated: "+format, args...)
}

// commands lists the simulated commands and their options. A colon marks an option that takes a
// value.
var commands = map[string]struct {
	options string
	do      func(*LVM, *call) error
}{
	"dmsetup":    {"", (*LVM).dmsetupMessage},
	"lvchange":   {"--devices: --config: --addtag: --deltag: -a: -K -p: --refresh -y", (*LVM).lvchange},
	"lvconvert":  {"--devices: --config: -y --splitsnapshot", (*LVM).splitSnapshot},
	"lvcreate":   {"--devices: --config: -y -W: -V: --thinpool: -n: --addtag: -s -k: -p: -L: -c:", (*LVM).lvcreate},
	"lvextend":   {"--devices: --config: -L:", (*LVM).lvextend},
	"lvremove":   {"--devices: -f --config:", (*LVM).lvremove},
	"lvrename":   {"--devices: --config:", (*LVM).lvrename},
	"lvs":        {"--devices: --config: --reportformat: --units: --nosuffix -o:", (*LVM).lvs},
	"pvs":        {"--devices: --config: --reportformat: --nolocking -o:", (*LVM).pvs},
	"thin_delta": {"-V -m --thin1: --thin2:", (*LVM).thinDelta},
	"vgchange":   {"--devices: --config: --addtag: --deltag:", (*LVM).vgchange},
	"vgrename":   {"--devices:", (*LVM).vgrename},
	"vgs":        {"--devices: --config: --reportformat: --units: --nosuffix -o:", (*LVM).vgs},
}

func parseCall(c tool.Cmd) (*call, error) {
	command, ok := commands[c.Name]
	if !ok {
		return nil, notSimulatedError("%s", c)
	}
	run := &call{cmd: c, do: command.do, options: make(map[string][]string)}
	known := strings.Fields(command.options)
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
			return nil, notSimulatedError("option %s of %s", arg, c)
		}
	}
	return run, nil
}
