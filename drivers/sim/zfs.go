package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// ZFS simulates the zfs and zpool commands and the pools of one machine. It is safe for concurrent
// use.
type ZFS struct {
	dir    string // directory that contains every mountpoint
	hidden string // directory for snapshots and unmounted contents

	mu       sync.Mutex
	pools    map[string]*pool
	datasets map[string]*dataset // datasets of imported pools, by name
	txg      uint64
	serial   uint64 // last GUID or object number issued
	faults   faults
	scans    map[*dataset]state // cache of content scans for the running command
}

var (
	_ tool.Runner   = (*ZFS)(nil)
	_ tool.Streamer = (*ZFS)(nil)
)

// Pool describes a pool that NewZFS creates.
type Pool struct {
	Name string
	Size int64 // total bytes available to datasets
}

type pool struct {
	name      string
	guid      uint64
	size      int64
	suspended bool
	exported  map[string]*dataset // the pool's datasets while it is exported; nil while it is imported
}

// NewZFS creates a machine with empty pools, mounted at dir/<name>. dir must be empty and absolute.
func NewZFS(dir string, pools ...Pool) (*ZFS, error) {
	z := &ZFS{
		dir: dir, hidden: filepath.Join(dir, ".sim"),
		pools: make(map[string]*pool), datasets: make(map[string]*dataset),
		txg: 4, serial: 1_000_000_000_000_000_000,
	}
	if err := os.Mkdir(z.hidden, 0o755); err != nil {
		return nil, fmt.Errorf("sim: %w", err)
	}
	for _, p := range pools {
		z.pools[p.Name] = &pool{name: p.Name, guid: z.nextSerial(), size: p.Size}
		root := z.newDataset(p.Name)
		root.props["mountpoint"] = filepath.Join(dir, p.Name)
		z.datasets[p.Name] = root
		if err := errors.Join(root.createStoreDir(), z.mount(root)); err != nil {
			return nil, fmt.Errorf("sim: pool %s: %w", p.Name, err)
		}
	}
	return z, nil
}

// nextSerial returns a new unique number.
func (z *ZFS) nextSerial() uint64 {
	z.serial++
	return z.serial
}

// Run implements tool.Runner.
func (z *ZFS) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	return z.Stream(ctx, c, nil, nil)
}

// Stream implements tool.Streamer.
func (z *ZFS) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, newCancellationError(c, "not started", err, cairn.ErrUnavailable)
	}
	run, err := parseCall(c)
	var failed *failure
	if errors.As(err, &failed) {
		return tool.Result{}, tool.NewExitError(c, failed.code, nil, []byte(failed.text+"\n"))
	}
	if err != nil {
		return tool.Result{}, err
	}
	if stdin == nil {
		stdin = bytes.NewReader(c.Stdin)
	}
	if err := z.waitWhileHanging(ctx, c); err != nil {
		return tool.Result{}, err
	}
	ioErr := run.readStdin(ctx, stdin)
	if err := z.executeCommand(run); err != nil {
		return tool.Result{}, err
	}
	if stdout != nil {
		if _, err := run.stdout.WriteTo(stdout); err != nil {
			ioErr = errors.Join(ioErr, fmt.Errorf("write its output: %w", err))
		}
	}
	z.releaseSentSnapshot(run)
	if ctx.Err() != nil {
		return tool.Result{}, newCancellationError(c, "killed; outcome unknown, check before trying again", ctx.Err(), cairn.ErrUnknownOutcome)
	}
	return run.toResult(ioErr)
}

// toResult returns the result of a finished command. ioErr is any error from reading its input or
// writing its output.
func (c *call) toResult(ioErr error) (tool.Result, error) {
	stdout, stderr := c.stdout.Bytes(), c.stderr.Bytes()
	switch {
	case ioErr != nil && c.code != 0:
		return tool.Result{}, fmt.Errorf("%s: %w; the tool: %w", c.cmd, ioErr, tool.NewExitError(c.cmd, c.code, stdout, stderr))
	case ioErr != nil:
		return tool.Result{}, fmt.Errorf("%s: %w", c.cmd, ioErr)
	case c.code != 0:
		return tool.Result{}, tool.NewExitError(c.cmd, c.code, stdout, stderr)
	}
	return tool.Result{Stdout: stdout, Stderr: stderr}, nil
}

// newCancellationError returns the error that tool.Machine reports when a tool's context is done.
func newCancellationError(c tool.Cmd, what string, err, canceled error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		canceled = cairn.ErrTimeout
	}
	return fmt.Errorf("%s: %s: %w: %w", c, what, canceled, err)
}

// executeCommand runs a command under the simulator's lock.
func (z *ZFS) executeCommand(run *call) error {
	z.mu.Lock()
	defer z.mu.Unlock()
	if text, ok := z.faults.popInjectedFailure(); ok {
		run.stderr.WriteString(text)
		run.code = 1
		return nil
	}
	z.txg++
	z.scans = make(map[*dataset]state)
	err := run.do(z, run)
	var failed *failure
	if errors.As(err, &failed) {
		fmt.Fprintln(&run.stderr, failed.text)
		run.code, err = failed.code, nil
	}
	if err != nil {
		return err
	}
	return z.restoreDotZFSLinks()
}

// call holds the parsed arguments and the output of one command.
type call struct {
	cmd    tool.Cmd
	do     func(*ZFS, *call) error
	opts   map[byte][]string // option values by flag; "" for each use of a flag without a value
	args   []string
	stdin  []byte
	stdout bytes.Buffer
	stderr bytes.Buffer
	code   int
	sent   *snapshot // snapshot that stays busy until stdout is written
}

// hasFlag reports whether a flag was given.
func (c *call) hasFlag(flag byte) bool { return len(c.opts[flag]) > 0 }

// flagValue returns the last value of an option, or fallback if it was not given.
func (c *call) flagValue(flag byte, fallback string) string {
	if given := c.opts[flag]; len(given) > 0 {
		return given[len(given)-1]
	}
	return fallback
}

// warn writes a line to stderr. The command continues, but finally exits with 1.
func (c *call) warn(format string, args ...any) {
	fmt.Fprintf(&c.stderr, format+"\n", args...)
	c.code = 1
}

// failure is an error that the real tool would report, with its exit code.
type failure struct {
	text string // stderr output, without the final newline
	code int
}

func (f *failure) Error() string { return f.text }

func newToolError(format string, args ...any) error {
	return &failure{text: fmt.Sprintf(format, args...), code: 1}
}

// notSimulatedError returns the error for a case in which the real tool's behavior is unknown.
func notSimulatedError(format string, args ...any) error {
	return fmt.Errorf("sim: not simulated: "+format, args...)
}

// verbs lists the simulated commands, with their options in getopt syntax.
var verbs = map[string]struct {
	opts string
	do   func(*ZFS, *call) error
	min  int // minimum number of positional arguments
	max  int
}{
	"zfs bookmark":   {"", (*ZFS).runBookmark, 2, 2},
	"zfs change-key": {"", (*ZFS).runChangeKey, 1, 1},
	"zfs clone":      {"o:", (*ZFS).runClone, 2, 2},
	"zfs create":     {"puo:", (*ZFS).runCreate, 1, 1},
	"zfs destroy":    {"rRd", (*ZFS).runDestroy, 1, 1},
	"zfs get":        {"Hprd:t:o:s:", (*ZFS).runGet, 2, 1000},
	"zfs hold":       {"", (*ZFS).runHold, 2, 1000},
	"zfs holds":      {"H", (*ZFS).runHolds, 1, 1000},
	"zfs inherit":    {"S", (*ZFS).runInherit, 2, 1000},
	"zfs list":       {"Hprd:t:o:", (*ZFS).runList, 0, 1000},
	"zfs load-key":   {"", (*ZFS).runLoadKey, 1, 1},
	"zfs mount":      {"", (*ZFS).runMount, 1, 1},
	"zfs promote":    {"", (*ZFS).runPromote, 1, 1},
	"zfs receive":    {"suFo:x:A", (*ZFS).runReceive, 1, 1},
	"zfs release":    {"", (*ZFS).runRelease, 2, 1000},
	"zfs rename":     {"ur", (*ZFS).runRename, 2, 2},
	"zfs rollback":   {"r", (*ZFS).runRollback, 1, 1},
	"zfs send":       {"nPwcLepi:t:", (*ZFS).runSend, 0, 1},
	"zfs set":        {"", (*ZFS).runSet, 2, 1000},
	"zfs snapshot":   {"ro:", (*ZFS).runSnapshot, 1, 1000},
	"zfs unload-key": {"", (*ZFS).runUnloadKey, 1, 1},
	"zfs unmount":    {"", (*ZFS).runUnmount, 1, 1},
	"zpool get":      {"Hpo:", (*ZFS).runPoolGet, 1, 1000},
	"zpool list":     {"Hpo:", (*ZFS).runPoolList, 0, 1000},
	"zpool status":   {"", (*ZFS).runPoolStatus, 0, 1},
	"zpool sync":     {"", (*ZFS).runPoolSync, 0, 1},
}

// parseCall parses the arguments as getopt does: options may appear anywhere before "--".
func parseCall(c tool.Cmd) (*call, error) {
	name := filepath.Base(c.Name)
	if len(c.Args) == 0 {
		return nil, notSimulatedError("%s", c)
	}
	if name == "cat" {
		return &call{cmd: c, do: (*ZFS).runCatKstat, args: c.Args}, nil
	}
	verb := c.Args[0]
	for short, long := range map[string]string{"snap": "snapshot", "recv": "receive", "umount": "unmount"} {
		if verb == short {
			verb = long
		}
	}
	known, ok := verbs[name+" "+verb]
	if !ok {
		return nil, notSimulatedError("%s", c)
	}
	run := &call{cmd: c, do: known.do, opts: make(map[byte][]string)}
	rest := c.Args[1:]
	for len(rest) > 0 {
		arg := rest[0]
		rest = rest[1:]
		if arg == "--" {
			run.args = append(run.args, rest...)
			break
		}
		if len(arg) < 2 || arg[0] != '-' {
			run.args = append(run.args, arg)
			continue
		}
		var err error
		if rest, err = run.parseFlags(known.opts, arg[1:], rest); err != nil {
			return nil, err
		}
	}
	if len(run.args) < known.min || len(run.args) > known.max {
		return nil, notSimulatedError("%s with %d arguments", c, len(run.args))
	}
	return run, nil
}

// parseFlags parses one group of flags and the value of its last flag. It returns the remaining
// arguments.
func (c *call) parseFlags(known, flags string, rest []string) ([]string, error) {
	for i := range flags {
		at := strings.IndexByte(known, flags[i])
		switch {
		case (at < 0 || flags[i] == ':') && c.cmd.Args[0] == "create" && !strings.ContainsRune("PVbnsopuv", rune(flags[i])):
			return nil, &failure{text: fmt.Sprintf("invalid option '%c'\n%s", flags[i], createUsage), code: 2}
		case at < 0 || flags[i] == ':':
			return nil, notSimulatedError("option -%c of %s", flags[i], c.cmd)
		case at+1 == len(known) || known[at+1] != ':':
			c.opts[flags[i]] = append(c.opts[flags[i]], "")
			continue
		case i+1 < len(flags):
			c.opts[flags[i]] = append(c.opts[flags[i]], flags[i+1:])
		case len(rest) == 0:
			return nil, notSimulatedError("option -%c without a value", flags[i])
		default:
			c.opts[flags[i]] = append(c.opts[flags[i]], rest[0])
			rest = rest[1:]
		}
		break
	}
	return rest, nil
}

// readStdin reads all input if the command takes any. It stops early if ctx is done or the reader
// fails.
func (c *call) readStdin(ctx context.Context, stdin io.Reader) error {
	if !c.readsStdin() {
		return nil
	}
	type part struct {
		data []byte
		err  error
	}
	parts := make(chan part)
	go func() {
		defer close(parts)
		buffer := make([]byte, 64<<10)
		for {
			n, err := stdin.Read(buffer)
			select {
			case parts <- part{bytes.Clone(buffer[:n]), err}:
			case <-ctx.Done():
				return
			}
			if err != nil {
				return
			}
		}
	}()
	for {
		select {
		case p := <-parts:
			c.stdin = append(c.stdin, p.data...)
			if errors.Is(p.err, io.EOF) {
				return nil
			}
			if p.err != nil {
				return fmt.Errorf("read its input: %w", p.err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// readsStdin reports whether the command reads stdin to its end.
func (c *call) readsStdin() bool {
	switch c.cmd.Args[0] {
	case "receive", "recv":
		return !c.hasFlag('A')
	case "create", "load-key", "change-key":
		return true
	}
	return false
}

// unixNow returns the current time in whole seconds, as zfs stores it.
func unixNow() int64 { return time.Now().Unix() }
