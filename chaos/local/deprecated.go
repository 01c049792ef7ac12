package local

// Deprecated: Use [Server.ListPoolContents].
func (s *Server) Everything() ([]string, error) { return s.ListPoolContents() }
