// Command cairn-demo demonstrates Cairn with real servers and real files, and verifies every byte.
// It forms a cluster of three servers, uploads a source tree to a share, takes a snapshot, damages
// files, kills the Raft leader with SIGKILL while the share is in use, and reverts the share. In
// parallel, it kills the server of a replicated share's active replica, waits for the failover, and
// compares the acknowledged writes with the surviving data. Finally, it kills the primary of a
// synchronous volume under a writer, damages a block on the disk of another one, and loses a server
// for good, whose replica returns on a spare one. It needs no root and no network beyond loopback.
// As root with Ganesha or Samba, it also kills the node of a mirrored share under a client.
//
// Like an operator and a user, it manages the cluster with the cairn command and transfers files
// over WebDAV. On success it prints one final line of JSON. It exits with a nonzero code at the
// first failed check.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
)

type options struct {
	binary   string
	source   string
	dir      string
	parallel int
	keep     bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := runDemo(ctx, os.Args[1:], os.Stdout)
	stop()
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "cairn-demo:", strings.ReplaceAll(err.Error(), "\n", "; "))
		os.Exit(1)
	}
}

func runDemo(ctx context.Context, args []string, out io.Writer) error {
	opts, err := parseFlags(args)
	if err != nil {
		return err
	}
	if protocol := os.Getenv(protocolVariable); protocol != "" {
		child := &demo{options: opts, stage: stage{out: out}, dir: opts.dir}
		return child.failOverShare(ctx, cairn.Protocol(protocol))
	}
	dir, err := os.MkdirTemp(opts.dir, "cairn-demo-")
	if err != nil {
		return fmt.Errorf("working directory: %w", err)
	}
	d := &demo{options: opts, stage: stage{out: out}, dir: dir, startedAt: time.Now()}
	if err := errors.Join(d.run(ctx), d.cleanUp(ctx)); err != nil {
		return err
	}
	result, err := json.Marshal(d.resultSummary())
	if err != nil {
		return fmt.Errorf("result: %w", err)
	}
	_, err = fmt.Fprintf(out, "%s\n", result)
	return err
}

func parseFlags(args []string) (options, error) {
	var opts options
	self, err := os.Executable()
	if err != nil {
		return opts, fmt.Errorf("own path: %w", err)
	}
	flags := flag.NewFlagSet("cairn-demo", flag.ContinueOnError)
	flags.StringVar(&opts.binary, "cairn", filepath.Join(filepath.Dir(self), "cairn"), "the cairn binary")
	flags.StringVar(&opts.source, "source", "", "tree of files to use (default: the source of the Go distribution)")
	flags.StringVar(&opts.dir, "dir", os.TempDir(), "parent of the working directory")
	flags.IntVar(&opts.parallel, "parallel", 16, "connections to the share")
	flags.BoolVar(&opts.keep, "keep", false, "keep servers and files at the end, until Ctrl-C")
	if err := flags.Parse(args); err != nil {
		return opts, err
	}
	if flags.NArg() > 0 {
		return opts, fmt.Errorf("unexpected argument %q; see: cairn-demo --help", flags.Arg(0))
	}
	if opts.parallel < 1 {
		return opts, fmt.Errorf("--parallel %d: must be at least 1", opts.parallel)
	}
	if opts.binary, err = filepath.Abs(opts.binary); err != nil {
		return opts, fmt.Errorf("--cairn: %w", err)
	}
	if _, err := os.Stat(opts.binary); err != nil {
		return opts, fmt.Errorf("the cairn binary: %w; make it with: make build", err)
	}
	return opts, nil
}
