module thane

go 1.19
