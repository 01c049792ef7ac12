package fence

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

var _ drivers.Withholder = (*FencedExporter)(nil)

// Withhold pauses the server's clients by dropping all its packets, including local ones, which TCP
// later retransmits. The kernel ends the pause after the given limit, even if this process hangs or
// dies. Each call uses its own nftables table. A table left behind by a crash drops nothing once it
// expires, and a later call replaces it.
func (k *FencedExporter) Withhold(ctx context.Context, limit time.Duration) (release func(context.Context) error, err error) {
	g := k.config.Gate
	if err := g.CheckPorts(); err != nil {
		return nil, fmt.Errorf("pause clients of %s: %w", k.config.Protocol, err)
	}
	table, unreserve := k.reservePauseTableName()
	remove := sync.OnceValue(func() error {
		defer unreserve()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
		defer cancel()
		_, err := g.runNft(ctx, fmt.Sprintf("add table inet %[1]s\ndelete table inet %[1]s\n", table))
		return err
	})
	if _, err := g.runNft(ctx, fmt.Sprintf(`add table inet %[1]s
delete table inet %[1]s
table inet %[1]s {
	set held { type inet_service; flags timeout; elements = { %[2]d timeout %[3]dms }; }
	chain requests {
		type filter hook input priority filter - 11; policy accept;
		meta l4proto { tcp, udp } th dport @held drop
	}
	chain replies {
		type filter hook output priority filter - 11; policy accept;
		meta l4proto { tcp, udp } th sport @held drop
	}
}
`, table, g.Port, limit.Milliseconds())); err != nil {
		return nil, errors.Join(fmt.Errorf("pause clients of %s: %w", k.config.Protocol, err), remove())
	}
	// When ctx is done, remove the nftables table. The rule that pauses clients has expired by
	// then.
	stop := context.AfterFunc(ctx, func() { _ = remove() })
	return func(ctx context.Context) error {
		stop()
		// Deleting the port's set element succeeds only if it has not expired, which proves that
		// the filter dropped every packet until now.
		_, err := g.runNft(ctx, fmt.Sprintf("delete element inet %[1]s held { %[2]d }\ndelete table inet %[1]s\n", table, g.Port))
		if err == nil {
			unreserve()
			return nil
		}
		return errors.Join(fmt.Errorf("clients of %s may have resumed early: %w: %w", k.config.Protocol, cairn.ErrTimeout, err), remove())
	}, nil
}

// reservePauseTableName returns an nftables table name for one Withhold call. No other call uses
// the name until unreserve is called.
func (k *FencedExporter) reservePauseTableName() (name string, unreserve func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i := 0; ; i++ {
		if name = fmt.Sprintf("%s_held%d", k.config.Gate.Table, i); !k.withholdTables[name] {
			k.withholdTables[name] = true
			return name, func() {
				k.mu.Lock()
				defer k.mu.Unlock()
				delete(k.withholdTables, name)
				k.blockedAt = time.Now()
			}
		}
	}
}
