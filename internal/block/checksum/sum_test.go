package checksum

import "testing"

func TestZerosHaveSumZero(t *testing.T) {
	for _, size := range []int{512, BlockSize} {
		if sum := Of(make([]byte, size)); sum != 0 {
			t.Errorf("%d zeros have the sum %#x", size, sum)
		}
	}
}
