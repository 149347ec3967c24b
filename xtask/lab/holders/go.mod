module holder

go 1.19

require thane v0.0.0

replace thane => ../../../clients/go
