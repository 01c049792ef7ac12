package node

import (
	"cmp"
	"context"
	"fmt"
	"net/url"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/program"
	"github.com/cairn-storage/cairn/tracing"
)

// checkTraces does not repeat the URL, which may have a token in it: errors are logged.
func checkTraces(text string) error {
	u, err := url.Parse(text)
	switch {
	case text == "":
		return nil
	case err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "":
		return fmt.Errorf("log.traces: want a URL of a collector, such as http://collector.example:4318/v1/traces: %w", cairn.ErrInvalid)
	case u.User != nil || u.RawQuery != "":
		return fmt.Errorf("log.traces: the URL cannot have a user name or a query; if the collector asks for a password or key, set OTEL_EXPORTER_OTLP_HEADERS in the server's environment: %w", cairn.ErrInvalid)
	}
	return nil
}

// openTraces returns nil if nobody wants traces.
func openTraces(ctx context.Context, n *Node) (*tracing.Tracer, error) {
	if n.config.Log.Traces == "" {
		return nil, nil
	}
	version, commit := program.Version()
	return tracing.NewObserved(ctx, tracing.Config{URL: n.config.Log.Traces, Node: n.member.Identity().Name, Version: cmp.Or(version, commit), Logger: n.logger}, n.observe(cairn.LoopTraces))
}

// shareOfReplica is "" for a replica that is gone.
func (n *Node) shareOfReplica(id string) cairn.ShareID {
	if row := n.member.View().Replica(cairn.ReplicaID(id)); row != nil {
		return row.Share
	}
	return ""
}
