package sim

// Deprecated: Use [SortUnorderedOutput].
func Order(argv []string, output string) string { return SortUnorderedOutput(argv, output) }
