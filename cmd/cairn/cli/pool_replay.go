package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func (a *App) newPoolReplayCmd() *cobra.Command {
	var forced []string
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "replay", Short: "Complete the files of synchronous volumes after a crash",
		Example: "  systemctl stop cairn\n  cairn pool replay --config /etc/cairn/cairn.toml",
		Long: `Apply the write logs in all pools of this node, and print the file or device of each synchronous replica. Run it before
you read such a file after a crash. Stop the server first. The command needs no cluster and no data directory, and does
not change snapshots. A server that starts does not need it.

A replica that was out of sync lacks the later writes, so use the node with the highest TERM, then ERA, then FLUSH.
A replica that is not CONSISTENT was catching up, or has lost a part of its log or file. The command verifies no data.`,
	}, nil, func(ctx context.Context, cfg node.Config, _ string, _ []string) (err error) {
		replicas, failures := node.ReplayLogs(ctx, cfg, node.Drivers(), forced)
		if len(replicas) > 0 {
			_, err = a.Stdout.Write(formatReplayed(replicas))
		} else if len(failures) == 0 {
			a.notef("the pools of this node have no synchronous replicas")
		}
		for _, r := range replicas {
			if r.Key != "" {
				a.notef("%s is encrypted; to read it, run: cairn pool decrypt %s FILE --config CONFIG", r.Name, shellQuote(r.Path))
			}
		}
		for _, failure := range failures {
			if err != nil { // The caller prints the last one.
				_, _ = fmt.Fprintln(a.Stderr, formatError(err))
			}
			if err = failure; errors.Is(err, mirror.ErrLogDamaged) {
				err = fmt.Errorf("%w; use another node's replica, or accept the loss with --force and that ID", err)
			} else if errors.Is(err, cairn.ErrInUse) {
				err = fmt.Errorf("%w; stop it first", err)
			}
		}
		return err
	})
	cmd.Flags().StringArrayVar(&forced, "force", nil, "apply the intact records of the replica with this `ID`, and lose the rest (repeatable)")
	return cmd
}

func formatReplayed(replicas []node.ReplayedReplica) []byte {
	rows := [][]string{{"NAME", "REPLAYED", "TERM", "ERA", "FLUSH", "CONSISTENT", "PATH"}}
	for _, r := range replicas {
		h, consistent := r.History, "yes"
		if h.IsPartial {
			consistent = "no"
		} else if h.Term == 0 {
			consistent = "unknown"
		}
		rows = append(rows, []string{r.Name, cairn.FormatSize(r.Written), fmt.Sprint(h.Term), fmt.Sprint(h.Changed), fmt.Sprint(r.Flush), consistent, r.Path})
	}
	var out bytes.Buffer
	writeAligned(&out, rows, make([]int, len(rows[0])))
	if lost := listLostWrites(replicas); len(lost) > 0 {
		out.WriteString("\nThese bytes lack writes. Save this list, because the command cannot print it again.\n")
		writeAligned(&out, append([][]string{{"NAME", "PATH", "BYTES"}}, lost...), make([]int, 3))
	}
	return out.Bytes()
}

func listLostWrites(replicas []node.ReplayedReplica) (rows [][]string) {
	for _, r := range replicas {
		if r.Loss == nil {
			continue
		}
		for _, lost := range r.Loss.Blocks {
			rows = append(rows, []string{r.Name, r.Path, fmt.Sprintf("%d-%d", lost.Start, lost.End-1)})
		}
		if r.Loss.HasUnknown {
			rows = append(rows, []string{r.Name, r.Path, "unknown: a part of the log is gone, so any block may lack a flushed write"})
		}
	}
	return rows
}
