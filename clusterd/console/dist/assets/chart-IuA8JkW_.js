const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-DAJnbazE.js","assets/index-Xf30g7EH.js","assets/index-D1gB9dMI.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{D as _,_ as o}from"./index-Xf30g7EH.js";const t=_(()=>o(()=>import("./plot-DAJnbazE.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
