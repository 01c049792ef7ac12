package local

import "context"

// Deprecated: Use [Server.ListPoolContents].
func (s *Server) Everything() ([]string, error) { return s.ListPoolContents() }

// Deprecated: Use [Cluster.RunWithoutClientConfig].
func (c *Cluster) Tool(ctx context.Context, stdin []byte, args ...string) error {
	return c.RunWithoutClientConfig(ctx, stdin, args...)
}
