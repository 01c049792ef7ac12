//go:build !amd64 || purego

package crypt

func newAccelerated([]byte) []*Cipher { return nil }
