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

// checkTracesURL validates the trace collector URL in the log.traces setting. Its errors omit the
// URL, because they are logged and the URL may contain a token.
func checkTracesURL(text string) error {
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

// openTracer creates the tracer. It returns nil if tracing is disabled.
func openTracer(ctx context.Context, n *Node) (*tracing.Tracer, error) {
	if n.config.Log.Traces == "" {
		return nil, nil
	}
	version, commit := program.Version()
	return tracing.NewWithExportCallback(ctx, tracing.Config{URL: n.config.Log.Traces, Node: n.member.Identity().Name, Version: cmp.Or(version, commit), Logger: n.logger}, n.newLoopResultRecorder(cairn.LoopTraces))
}
