package image

// Deprecated: Use [Path].
func In(dir string) string { return Path(dir) }

// Deprecated: Use [Detect].
func Found(dir string, ignored ...string) (size int64, ok bool, err error) {
	return Detect(dir, ignored...)
}
