package zfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// op holds the context and the replica ID of one call on the pool.
type op struct {
	*Pool
	ctx context.Context
	id  cairn.ReplicaID
}

// runWithReplicaLock runs f, which may modify the replica, under the replica's lock.
func runWithReplicaLock[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, action, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// runWithReplicaLockNoResult is like runWithReplicaLock for a function that returns only an error.
func runWithReplicaLockNoResult(ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) error) error {
	_, err := runWithReplicaLock(ctx, p, id, action, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// runReadOnlyCall runs f, which does not modify the replica. An empty id refers to the pool itself.
func runReadOnlyCall[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) (T, error)) (T, error) {
	return calls.Inspect(ctx, &p.calls, id, action, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// runZFS runs a zfs command and discards its output.
func (o *op) runZFS(args ...string) error {
	_, err := o.runTool("zfs", args...)
	return err
}

// runTool runs a tool and returns its standard output. It maps known error messages to sentinel
// errors.
func (o *op) runTool(name string, args ...string) (string, error) {
	return o.runCmd(tool.Cmd{Name: name, Args: args})
}

func (o *op) runCmd(c tool.Cmd) (string, error) {
	result, err := o.runner.Run(o.ctx, c)
	if err != nil {
		return "", messages.Diagnose(err)
	}
	return string(result.Stdout), nil
}

// columns are the properties that every "zfs list" requests. The mountpoint comes last because it
// may contain any character except a newline.
var columns = []string{
	"name", "type", "mounted", "readonly", "refquota", "used", "available", "referenced", "origin", "receive_resume_token",
	"keystatus", "encryptionroot", "createtxg", "userrefs", "clones", "defer_destroy", "sharenfs", "sharesmb", "sync", "checksum",
	"cairn:pool", "cairn:id", "cairn:epoch", "cairn:state", "cairn:size", "cairn:thick", "cairn:reserve", "cairn:key",
	"cairn:source", "cairn:adopted", "cairn:released", "cairn:reverted", "cairn:receiving", "cairn:snapshot", "cairn:was", "cairn:tuning", "cairn:format", "cairn:active",
	"cairn:label", "cairn:unshared", "cairn:raised", "mountpoint",
}

// row is one line of "zfs list" output, keyed by column. Unset or inapplicable properties are "".
type row map[string]string

func (r row) intValue(column string) int64 {
	n, err := strconv.ParseInt(r[column], 10, 64)
	if err != nil {
		return 0 // The value is "none", or the property does not apply.
	}
	return n
}

// snapshotName returns the part of the name after "@", or "" if r is not a snapshot.
func (r row) snapshotName() string {
	_, name, _ := strings.Cut(r["name"], "@")
	return name
}

// runZFSList runs "zfs list" and returns all columns.
func (o *op) runZFSList(args ...string) ([]row, error) { return o.runZFSListColumns(nil, args...) }

// runZFSListColumns is like runZFSList but retains only the wanted columns. Nil selects all
// columns.
func (o *op) runZFSListColumns(wanted []string, args ...string) ([]row, error) {
	out, err := o.runTool("zfs", append([]string{"list", "-Hp", "-o", strings.Join(columns, ",")}, args...)...)
	if err != nil {
		return nil, err
	}
	rows, err := parseZFSList(out, wanted...)
	if err == nil && len(rows) == 0 {
		err = errors.New("zfs list: succeeded with empty output")
	}
	return rows, err
}

// parseZFSList parses "zfs list" output and retains the wanted columns, or all if none are given.
func parseZFSList(out string, wanted ...string) ([]row, error) {
	keep := make([]bool, len(columns))
	for i, column := range columns {
		keep[i] = len(wanted) == 0 || slices.Contains(wanted, column)
	}
	var rows []row
	for line := range strings.Lines(out) {
		fields := strings.SplitN(strings.TrimSuffix(line, "\n"), "\t", len(columns))
		if len(fields) != len(columns) {
			return nil, fmt.Errorf("zfs list: line %q has %d columns, not %d", line, len(fields), len(columns))
		}
		r := make(row, cmp.Or(len(wanted), len(columns)))
		for i, field := range fields {
			if field != "-" && keep[i] {
				r[columns[i]] = field
			}
		}
		rows = append(rows, r)
	}
	return rows, nil
}
