module holdfast/consul

go 1.27
