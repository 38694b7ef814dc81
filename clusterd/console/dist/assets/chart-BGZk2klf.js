const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-43AU3geO.js","assets/index-BGgbQD4w.js","assets/index-D1gB9dMI.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{D as _,_ as o}from"./index-BGgbQD4w.js";const t=_(()=>o(()=>import("./plot-43AU3geO.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
