package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	chaosfault "github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/report"
	"github.com/cairn-storage/cairn/chaos/scenarios"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/cmd/cairn/dev"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// chaosFlags holds the flags of cairn chaos run.
type chaosFlags struct {
	nodes    int
	duration time.Duration
	settle   time.Duration
	faults   []string
	// protocols lists the protocols over which clients write records.
	protocols []string
	seed      uint64
	earlier   string
	report    string
	lasting   bool
	targets   []string
	existing  bool
	addr      string
	// dir and isolated are hidden flags for the child process that runs in its own namespaces.
	dir      string
	isolated bool
}

func (a *App) newChaosCmd() *cobra.Command {
	return a.newParentCommand("chaos", "Test a cluster by breaking it on purpose", a.newChaosRunCmd())
}

func (a *App) newChaosRunCmd() *cobra.Command {
	var f chaosFlags
	cmd := &cobra.Command{
		Use: "run", Short: "Run clients and inject faults, then check that every guarantee held",
		Example: "  cairn chaos run --nodes 5 --duration 60s --report chaos-report\n  cairn chaos run --faults kill,partition --seed 7\n  cairn chaos run --existing --duration 30s\n  cairn chaos run --lasting --faults firewall,zone --targets leader",
		Long: `Start a cluster of real server processes on this machine and run clients that use the whole API and write numbered
records to shares. Inject faults meanwhile, repair them, and then check: the API is linearizable, no two replicas were
writable at once, no acknowledged write is lost beyond what a failover reported, snapshots are complete, disks match the
state, all nodes agree, everything settles, access rules hold, events have no gaps, and each idempotency token took
effect once. One seed determines topology, traffic, faults and times; it is printed first. As root, servers get their
own networks and disks, in namespaces that are removed after the run, and with Ganesha and btrfs one share is served
over NFS. The command lists what it skips on this machine.

With --existing the clients use the cluster of the client configuration, in projects of their own whose names begin with
chaos-SEED; afterwards they delete what they created. No faults are injected there unless --faults names them; only
transfer and drain are possible.

With --lasting, each fault hits each target in a new cluster and does not end. The run measures how long clients pause,
and how soon cairn status names the fault and the replicas are back. It then adds a second lasting fault. The defaults
are 6 nodes, the protocols webdav and nbd-sync, and a --duration of 2m, which is the deadline of each of these checks.

Exit code 0 means that every check passed.

Faults: ` + strings.Join(chaosfault.Names(), ", ") + ".\n\nOnly with --lasting: " + strings.Join(lastingOnlyFaults(chaosfault.Names()), ", ") + ".",
		Args: newArgsValidator(nil), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.existing = f.existing || f.addr != ""
			if !cmd.Flags().Changed("seed") {
				f.seed = uint64(a.Now().UnixNano()) % 1_000_000_000
			}
			faults, run := chaosfault.Names(), a.runChaos
			if f.lasting {
				if err := f.setUpLasting(cmd.Flags()); err != nil {
					return err
				}
				faults, run = scenarios.LastingFaults(), a.runLastingChaos
			} else if len(f.targets) > 0 {
				return usagef("chaos run: --targets: needs --lasting")
			}
			if f.nodes < 1 || f.nodes > dev.MaxNodes || f.duration <= 0 || f.settle <= 0 {
				return usagef("chaos run: want --nodes from 1 to %d, and --duration and --settle above 0", dev.MaxNodes)
			}
			if err := checkFlagValues("--protocols", f.protocols, []string{"webdav", "nfs", "nbd", scenarios.SynchronousNBD, scenarios.SynchronousNVMe, scenarios.SynchronousNFS, scenarios.Programs}); err != nil {
				return err
			}
			if slices.Contains(f.protocols, scenarios.Programs) && (!f.lasting || !slices.Contains(f.protocols, scenarios.SynchronousNFS)) {
				return usagef("chaos run: --protocols: programs needs --lasting and nfs-sync")
			}
			if slices.Contains(f.protocols, scenarios.SynchronousNVMe) && (f.lasting || f.earlier != "" || slices.Contains(f.protocols, scenarios.SynchronousNBD)) {
				return usagef("chaos run: --protocols: nvme-sync cannot be used with nbd-sync, --lasting or --earlier")
			}
			for _, name := range []string{scenarios.SynchronousNBD, scenarios.SynchronousNVMe, scenarios.SynchronousNFS} {
				if slices.Contains(f.protocols, name) && (f.nodes < 3 || slices.Contains(f.protocols, "nfs")) {
					return usagef("chaos run: --protocols: %s needs 3 nodes or more, and cannot be used with nfs", name)
				}
			}
			if err := checkFlagValues("--faults", f.faults, faults); err != nil {
				return err
			}
			if f.earlier != "" {
				if err := f.setUpMixedVersions(cmd.Flags().Changed("protocols")); err != nil {
					return err
				}
			}
			return run(cmd.Context(), f)
		},
	}
	flags := cmd.Flags()
	flags.IntVar(&f.nodes, "nodes", 3, "number of servers, 1 to 9")
	flags.DurationVar(&f.duration, "duration", time.Minute, "how long to run clients and inject faults")
	flags.DurationVar(&f.settle, "settle", 30*time.Second, "how long the cluster may take to converge after the last fault")
	flags.StringSliceVar(&f.faults, "faults", nil, "inject only these `FAULTS` (default: all that this machine supports, except rot)")
	flags.StringSliceVar(&f.protocols, "protocols", chaosProtocols, "`PROTOCOLS` that clients write records over: webdav (always included), nfs, nbd for a volume, nbd-sync or nvme-sync for a synchronous volume, nfs-sync for a mirrored share, and programs for qemu-io, smbclient and libnfs")
	flags.BoolVar(&f.lasting, "lasting", false, "start faults that do not end, and check that the cluster serves and repairs itself")
	flags.StringSliceVar(&f.targets, "targets", nil, "with --lasting, the `ROLES` of the faulty node: "+strings.Join(scenarios.LastingTargets(), ", ")+" (default: all)")
	flags.Uint64Var(&f.seed, "seed", 0, "repeat the decisions of the run with this `SEED` (default: random)")
	flags.StringVar(&f.earlier, "earlier", "", "an earlier version of this `PROGRAM`: servers start with it, and change versions during the run")
	flags.StringVar(&f.report, "report", "", "`DIR` for report.html, and for the servers' logs if a check fails")
	flags.BoolVar(&f.existing, "existing", false, "use the cluster of the client configuration instead of a new one")
	flags.StringVar(&f.addr, "addr", "", "like --existing, with these `ADDRESSES` (host:port, separated by commas)")
	flags.StringVar(&f.dir, "dir", "", "data directory for the servers")
	flags.BoolVar(&f.isolated, "isolated", false, "this process has its own namespaces")
	for _, hidden := range []string{"dir", "isolated"} {
		_ = flags.MarkHidden(hidden) // Cannot fail: the flag is defined above.
	}
	return cmd
}

// setUpMixedVersions configures a run with servers of two versions. Clients are limited to the
// features of the earlier version.
func (f *chaosFlags) setUpMixedVersions(hasProtocolsFlag bool) (err error) {
	switch {
	case f.existing:
		return usagef("chaos run: --earlier: starts servers of its own, so it cannot be used with --existing or --addr")
	case !hasProtocolsFlag:
		f.protocols = []string{string(cairn.ProtocolWebDAV)}
	case slices.Contains(f.protocols, string(cairn.ProtocolNFS)), slices.Contains(f.protocols, string(cairn.ProtocolNBD)), slices.Contains(f.protocols, scenarios.SynchronousNFS):
		return usagef("chaos run: --earlier: can only be used with --protocols webdav, or nbd-sync from release 0.3.0 on")
	}
	if f.earlier, err = tool.Find(f.earlier); err == nil {
		f.earlier, err = filepath.Abs(f.earlier)
	}
	if err != nil {
		return usagef("chaos run: --earlier: executable not found; give a path, such as ./cairn-0.1")
	}
	return nil
}

// checkFlagValues returns a usage error if any of names is not in known.
func checkFlagValues(flag string, names, known []string) error {
	for _, name := range names {
		if !slices.Contains(known, name) {
			return usagef("chaos run: %s: %q is not one of %s", flag, name, strings.Join(known, ", "))
		}
	}
	return nil
}

// chaosProtocols is the default for --protocols. It omits NBD because an existing cluster may not
// support volumes.
var chaosProtocols = []string{string(cairn.ProtocolWebDAV), string(cairn.ProtocolNFS)}

// commandLine returns the command that reproduces the run.
func (f chaosFlags) commandLine() string {
	text := fmt.Sprintf("cairn chaos run --seed %d --duration %s", f.seed, f.duration)
	if f.existing {
		text += " --existing"
	} else {
		text += fmt.Sprintf(" --nodes %d", f.nodes)
	}
	if len(f.faults) > 0 {
		text += " --faults " + strings.Join(f.faults, ",")
	}
	if f.lasting {
		text += " --lasting --targets " + strings.Join(f.targets, ",")
	}
	if f.earlier != "" {
		text += " --earlier " + f.earlier
	}
	if f.lasting || !slices.Equal(f.protocols, chaosProtocols) {
		text += " --protocols " + strings.Join(f.protocols, ",")
	}
	return text
}

func (a *App) runChaos(ctx context.Context, f chaosFlags) (err error) {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	program, err := executablePath()
	if err != nil {
		return err
	}
	if !f.isolated {
		fmt.Fprintf(a.Stdout, "seed %d; repeat with: %s\n", f.seed, f.commandLine())
	}
	if f.dir == "" && !f.existing {
		if f.dir, err = os.MkdirTemp("", "cairn-chaos-"); err != nil {
			return fmt.Errorf("chaos: %w", err)
		}
		defer func() { err = errors.Join(err, os.RemoveAll(f.dir)) }()
		if os.Geteuid() == 0 {
			return a.runInNamespaces(ctx, program, f)
		}
	}
	cfg := scenarios.Config{
		Seed: f.seed, Nodes: f.nodes, Duration: f.duration, Faults: f.faults, Protocols: f.protocols, Dir: f.dir, Executable: program, Earlier: f.earlier, Isolated: f.isolated,
		Limits: validate.Limits{Linear: time.Minute, Settle: f.settle}, Out: a.Stdout,
	}
	if f.lasting {
		cfg.Lasting = scenarios.LastingCase{Fault: f.faults[0], Target: f.targets[0]}
	}
	if f.existing {
		if err := a.useExistingCluster(f, &cfg); err != nil {
			return err
		}
	}
	result, err := scenarios.Run(ctx, cfg)
	return errors.Join(err, a.reportChaosResult(f, result, err != nil))
}

// useExistingCluster configures the chaos test to run against the cluster in the user's client
// configuration. It disables fault injection unless --faults is set.
func (a *App) useExistingCluster(f chaosFlags, cfg *scenarios.Config) error {
	client, err := a.loadClientConfig(&flags{})
	if err != nil {
		return err
	}
	if f.addr != "" {
		if client.Addresses, err = splitAddresses(f.addr); err != nil {
			return err
		}
	}
	cfg.External, cfg.Nodes = &client, len(client.Addresses)
	cfg.NoFaults = len(f.faults) == 0
	return nil
}

// runInNamespaces runs the chaos test in a child process with its own mount and network namespaces.
func (a *App) runInNamespaces(ctx context.Context, program string, f chaosFlags) error {
	args := []string{
		"--mount", "--net", "--propagation", "private", "--", program, "chaos", "run", "--isolated", "--dir", f.dir,
		"--nodes", fmt.Sprint(f.nodes), "--duration", f.duration.String(), "--settle", f.settle.String(), "--seed", fmt.Sprint(f.seed),
		"--report", f.report, "--faults", strings.Join(f.faults, ","), "--protocols", strings.Join(f.protocols, ","),
		"--earlier", f.earlier, fmt.Sprint("--lasting=", f.lasting), "--targets", strings.Join(f.targets, ","),
	}
	process, err := tool.Start(tool.Spec{Name: "unshare", Args: args, Stdout: a.Stdout, Stderr: a.Stderr})
	if err != nil {
		return fmt.Errorf("chaos: namespaces: %w", err)
	}
	select {
	case <-process.Done():
	case <-ctx.Done():
		err := errors.Join(ctx.Err(), stopProcess(process))
		if f.report != "" {
			err = errors.Join(err, copyLogs(f.dir, f.report))
		}
		return err
	}
	if err := process.Wait(); err != nil {
		return fmt.Errorf("chaos: seed %d: %w", f.seed, err)
	}
	return nil
}

// stopTimeout is how long an interrupted chaos test may take to undo its injected faults and exit.
const stopTimeout = 20 * time.Second

// stopProcess sends SIGTERM to a chaos test process and kills it after stopTimeout. An immediate
// kill would leave the test's file systems mounted without a server.
func stopProcess(process *tool.Process) error {
	if err := process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-process.Done():
		return nil
	case <-time.After(stopTimeout):
		return process.Kill()
	}
}

// reportChaosResult prints the result and writes the HTML report. It saves the server logs with the
// report if a check failed or the run did not finish.
func (a *App) reportChaosResult(f chaosFlags, result scenarios.Result, unfinished bool) error {
	run := report.Run{
		Title: f.commandLine(), Cannot: result.Cannot, Notes: result.Notes, History: result.History, Final: result.Final, Verdicts: result.Verdicts,
	}
	for _, step := range result.Plan {
		run.Plan = append(run.Plan, step.String())
	}
	for _, what := range result.Cannot {
		fmt.Fprintf(a.Stdout, "not done: %s\n", what)
	}
	if err := report.Text(a.Stdout, run); err != nil {
		return err
	}
	violations := result.Violations()
	if f.report != "" {
		if err := writeChaosReport(f.report, run); err != nil {
			return err
		}
		if violations > 0 || unfinished {
			if err := copyLogs(f.dir, f.report); err != nil {
				return err
			}
		}
	}
	if violations > 0 {
		return fmt.Errorf("chaos: seed %d: %d violations; repeat with: %s: %w", f.seed, violations, f.commandLine(), cairn.ErrCorrupt)
	}
	return nil
}

func writeChaosReport(dir string, run report.Run) (err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("report: %w", err)
	}
	file, err := os.Create(filepath.Join(dir, "report.html"))
	if err != nil {
		return fmt.Errorf("report: %w", err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	return report.HTML(file, run)
}

// copyLogs saves the server logs to the report directory before the data directories are removed.
func copyLogs(dir, report string) error {
	if err := os.MkdirAll(report, 0o755); err != nil {
		return fmt.Errorf("logs: %w", err)
	}
	logs, err := filepath.Glob(filepath.Join(dir, "n*", "server.log"))
	if err != nil {
		return fmt.Errorf("logs: %w", err)
	}
	for _, log := range logs {
		if err := copyFile(log, filepath.Join(report, filepath.Base(filepath.Dir(log))+".log")); err != nil {
			return fmt.Errorf("logs: %w", err)
		}
	}
	return nil
}

func copyFile(from, to string) (err error) {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.Create(to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, target.Close()) }()
	_, err = io.Copy(target, source)
	return err
}
