package pooldir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// watchInterval is how often free space is checked during a copy.
const watchInterval = 100 * time.Millisecond

// Cost is the space and the number of inodes that a copy needs.
type Cost struct{ Bytes, Inodes int64 }

// CostOf walks a tree and returns the cost of a full copy. Holes cost nothing, and a file with
// several hard links counts once.
func CostOf(ctx context.Context, path string) (Cost, error) {
	var cost Cost
	linked := make(map[tree.ID]bool)
	err := tree.Visit(ctx, unix.AT_FDCWD, path, func(n *tree.Node) error {
		if !tree.IsDir(&n.Stat) && n.Stat.Nlink > 1 {
			if linked[tree.IDOf(&n.Stat)] {
				return nil
			}
			linked[tree.IDOf(&n.Stat)] = true
		}
		// Cap the cost at the file's size in whole blocks, because space that is preallocated
		// beyond the end of a file is not copied.
		const block = 4096
		cost.Bytes += min(n.Stat.Blocks*512, n.Stat.Size/block*block+block)
		cost.Inodes++
		return nil
	})
	return cost, err
}

// Budget limits the pool's own copies, so that they leave drivers.Headroom free for clients. Its
// errors omit the current free space, so that a retry reports the same message.
type Budget struct {
	dir *os.File

	mu      sync.Mutex
	running Cost // total cost of the copies in progress
}

// NewBudget returns the budget of the file system that contains dir.
func NewBudget(dir *os.File) *Budget { return &Budget{dir: dir} }

// Check returns cairn.ErrNoSpace unless a copy fits in addition to the copies in progress.
func (b *Budget) Check(cost Cost) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.checkSpaceLocked(cost)
}

func (b *Budget) checkSpaceLocked(cost Cost) error {
	st, err := statfs(b.dir)
	// Skip the check on file systems that report no size.
	if err != nil || st.Blocks == 0 {
		return err
	}
	headroom := drivers.Headroom(int64(st.Blocks) * st.Frsize)
	if cost.Bytes > int64(st.Bavail)*st.Frsize-headroom-b.running.Bytes {
		const mib = 1 << 20
		return fmt.Errorf("the pool has no space for a copy of up to %s besides %s for clients' writes; delete snapshots or enlarge the pool: %w",
			cairn.FormatSize((cost.Bytes/mib+1)*mib), cairn.FormatSize(headroom), drivers.ErrOverBudget)
	}
	if st.Files > 0 && uint64(cost.Inodes+b.running.Inodes)+min(st.Files/10, 10_000) > st.Ffree {
		return fmt.Errorf("the pool has too few free inodes for a copy of %d files; delete snapshots or enlarge the pool: %w", cost.Inodes, drivers.ErrOverBudget)
	}
	return nil
}

// Run runs a copy if it fits. If half of the headroom is used up during the copy, because clients
// write or the cost was underestimated, Run cancels the copy's context and returns
// cairn.ErrNoSpace. The caller must remove the partial copy.
func (b *Budget) Run(ctx context.Context, cost Cost, run func(context.Context) error) error {
	if err := b.reserveSpace(cost); err != nil {
		return err
	}
	defer b.releaseReservedSpace(cost)
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() { cancel(b.watchFreeSpace(ctx)) })
	err := run(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errExhausted) {
		return errExhausted
	}
	return err
}

func (b *Budget) reserveSpace(cost Cost) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.checkSpaceLocked(cost); err != nil {
		return err
	}
	b.running = Cost{b.running.Bytes + cost.Bytes, b.running.Inodes + cost.Inodes}
	return nil
}

func (b *Budget) releaseReservedSpace(cost Cost) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running = Cost{b.running.Bytes - cost.Bytes, b.running.Inodes - cost.Inodes}
}

var errExhausted = fmt.Errorf("the copy was cancelled to keep the pool's last free space for clients' writes; delete snapshots or enlarge the pool: %w", drivers.ErrOverBudget)

func (b *Budget) watchFreeSpace(ctx context.Context) error {
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if b.isLowOnFreeSpace() {
				return errExhausted
			}
		}
	}
}

// isLowOnFreeSpace reports whether less than half of the space reserved for clients
// (drivers.Headroom) is free. It ignores statfs errors, because on a failing disk the copy itself
// returns an error.
func (b *Budget) isLowOnFreeSpace() bool {
	st, err := statfs(b.dir)
	return err == nil && int64(st.Bavail)*st.Frsize < drivers.Headroom(int64(st.Blocks)*st.Frsize)/2
}

// Limit returns a reader that fails with cairn.ErrNoSpace once half of the space reserved for
// clients (drivers.Headroom) is used up. It stops a stream of unknown size sooner than the Run
// method's periodic check.
func (b *Budget) Limit(r io.Reader) io.Reader { return budgetReader{r, b} }

type budgetReader struct {
	io.Reader
	budget *Budget
}

// Read implements io.Reader.
func (l budgetReader) Read(data []byte) (int, error) {
	if l.budget.isLowOnFreeSpace() {
		return 0, errExhausted
	}
	return l.Reader.Read(data)
}

func statfs(file *os.File) (st unix.Statfs_t, err error) {
	if err := unix.Fstatfs(int(file.Fd()), &st); err != nil {
		return st, fmt.Errorf("statfs: %w", err)
	}
	return st, nil
}
