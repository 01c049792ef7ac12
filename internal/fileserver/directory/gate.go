package directory

import (
	"context"
	"errors"
)

// gate suspends a protocol server while its authentication is not what the services require.
type gate[S any] struct {
	server Server[S] // nil if the protocol is disabled
	key    string    // identifies the required authentication; "" without security services
	closed bool
}

// require closes the gate if the required authentication has changed.
func (g *gate[S]) require(ctx context.Context, key string) error {
	if key == g.key {
		return nil
	}
	if err := g.close(ctx, nil); err != nil {
		return err
	}
	g.key = key
	return nil
}

// close suspends the server. A nil cause means that a change is in progress.
func (g *gate[S]) close(ctx context.Context, cause error) error {
	text := "the security services are being set up"
	if cause != nil {
		text = cause.Error()
	}
	g.closed = true
	if g.server == nil {
		return nil
	}
	// The cause loses its type, because cairn.ErrInvalid from an export would reject access rules.
	return g.server.Suspend(ctx, errors.New(text))
}

// open resumes the server if the gate is closed.
func (g *gate[S]) open(ctx context.Context, settings S) error {
	if !g.closed || g.server == nil {
		g.closed = false
		return nil
	}
	if err := g.server.Resume(ctx, settings); err != nil {
		return joinErrors(err, g.close(ctx, err))
	}
	g.closed = false
	return nil
}
